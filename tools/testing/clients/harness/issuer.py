"""An identity provider on loopback: its keys (JWKS), a token endpoint for client credentials, and tokens signed with openssl."""

import base64
import json
import ssl
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from harness.certificates import Identity
from harness.places import free_port

NAME = "https://issuer.example.com"
AUDIENCE = "kafka"
SECRET = "client secret"
CURVES = {"ES256": ("P-256", 32), "ES384": ("P-384", 48)}


def encoded(value: bytes | dict[str, object]) -> str:
    data = value if isinstance(value, bytes) else json.dumps(value).encode()
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def openssl(*words: str | Path, stdin: bytes = b"") -> bytes:
    return subprocess.run(["openssl", *map(str, words)], input=stdin, check=True, capture_output=True, timeout=60).stdout


class Key:
    """A private key: RSA, or for an algorithm of CURVES."""

    def __init__(self, folder: Path, name: str, kind: str = "RSA") -> None:
        self.name, self.file = name, folder / f"{name}.key"
        self.public: dict[str, str] = {"kid": name, "use": "sig"}
        if kind == "RSA":
            openssl("genpkey", "-algorithm", "RSA", "-out", self.file)
            modulus = openssl("rsa", "-in", self.file, "-noout", "-modulus").decode().strip().removeprefix("Modulus=")
            self.public |= {"kty": "RSA", "n": encoded(bytes.fromhex(modulus)), "e": "AQAB"}
        else:
            curve, size = CURVES[kind]
            openssl("genpkey", "-algorithm", "EC", "-pkeyopt", f"ec_paramgen_curve:{curve}", "-out", self.file)
            point = openssl("pkey", "-in", self.file, "-pubout", "-outform", "DER")[-2 * size :]
            self.public |= {"kty": "EC", "crv": curve, "x": encoded(point[:size]), "y": encoded(point[size:])}

    def token(self, algorithm: str = "RS256", seconds: int = 600, **changes: object) -> str:
        """A token for anna. A claim that is changed to None is left out."""
        now = int(time.time())
        claims = {"iss": NAME, "aud": AUDIENCE, "sub": "anna", "iat": now - 600, "exp": now + seconds} | changes
        signed = encoded({"alg": algorithm, "kid": self.name}) + "." + encoded({name: value for name, value in claims.items() if value is not None})
        padding = ["-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:digest"] if algorithm.startswith("PS") else []
        signature = openssl("dgst", f"-sha{algorithm[2:]}", *padding, "-sign", self.file, stdin=signed.encode())
        if algorithm in CURVES:
            first_end = 4 + signature[3]
            numbers = signature[4:first_end], signature[first_end + 2 :]
            signature = b"".join(int.from_bytes(number).to_bytes(CURVES[algorithm][1]) for number in numbers)
        return f"{signed}.{encoded(signature)}"


class Issuer:
    """Serves `keys` at /keys. /token gives each client with SECRET a token for its id, signed with the last key."""

    def __init__(self, keys: list[Key], identity: Identity | None = None, port: int | None = None) -> None:
        self.keys = keys
        self.fetches = 0
        self.token_seconds = 600
        issuer = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                issuer.fetches += 1
                self.answer(200, issuer.key_set())

            def do_POST(self) -> None:
                form = self.rfile.read(int(self.headers["Content-Length"]))
                client, _, secret = base64.b64decode(self.headers["Authorization"].removeprefix("Basic ")).decode().partition(":")
                if secret == SECRET and b"grant_type=client_credentials" in form:
                    self.answer(200, json.dumps({"access_token": issuer.keys[-1].token(seconds=issuer.token_seconds, sub=client)}))
                else:
                    self.answer(401, '{"error":"invalid_client"}')

            def answer(self, status: int, body: str) -> None:
                self.send_response(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body.encode())

            def log_message(self, *_: object) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", port or free_port()), Handler)
        self.url = f"{'https' if identity else 'http'}://127.0.0.1:{self.server.server_port}"
        if identity:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(identity.certificate, identity.key)
            self.server.socket = context.wrap_socket(self.server.socket, server_side=True)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def key_set(self) -> str:
        return json.dumps({"keys": [key.public for key in self.keys]})

    def close(self) -> None:
        self.server.shutdown()
        self.server.server_close()
