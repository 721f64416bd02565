"""Certificates and stores for tests, made with openssl."""

import subprocess
from dataclasses import dataclass
from pathlib import Path

from harness.places import IS_FIPS
from harness.until import HANG_SECONDS

PASSWORD = "store-secret"


@dataclass
class Identity:
    """A private key with its certificate, in the forms that clients and brokers take."""

    key: Path
    certificate: Path
    keystore: Path
    """PKCS12, with PASSWORD. For the FIPS build it is PEM, without a password."""

    def keys(self) -> dict[str, str]:
        """The keystore in Kafka's keys."""
        kind = {"ssl.keystore.type": "PEM"} if IS_FIPS else {"ssl.keystore.type": "PKCS12", "ssl.keystore.password": PASSWORD}
        return kind | {"ssl.keystore.location": str(self.keystore)}


class Authority:
    """A CA that signs certificates."""

    def __init__(self, folder: Path, name: str = "Test CA") -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = folder
        self.key, self.certificate = folder / "ca.key", folder / "ca.pem"
        # Python's default context refuses a CA without a key usage.
        usage = ["-addext", "keyUsage=critical,keyCertSign,cRLSign"]
        openssl(*new_key(self.key), "-x509", *usage, "-days", "90", "-subj", f"/CN={name}", "-out", str(self.certificate))

    def sign(self, name: str, subject: str, hosts: str = "") -> Identity:
        """Makes a key and a certificate. `hosts` are alternative names, such as DNS:localhost,IP:127.0.0.1."""
        key, request, certificate, keystore = (self.folder / f"{name}.{end}" for end in ("key", "csr", "pem", "p12"))
        openssl(*new_key(key), "-subj", subject, "-out", str(request))
        extensions = self.folder / f"{name}.ext"
        extensions.write_text("basicConstraints=CA:FALSE\n" + (f"subjectAltName={hosts}\n" if hosts else ""))
        by = ["-CA", str(self.certificate), "-CAkey", str(self.key), "-CAcreateserial", "-days", "90", "-extfile", str(extensions)]
        openssl("x509", "-req", "-in", str(request), *by, "-out", str(certificate))
        chain = ["-in", str(certificate), "-inkey", str(key), "-certfile", str(self.certificate)]
        openssl("pkcs12", "-export", *chain, "-name", name, "-passout", f"pass:{PASSWORD}", "-out", str(keystore))
        if IS_FIPS:
            keystore = keystore.with_suffix(".store")
            keystore.write_text(key.read_text() + certificate.read_text() + self.certificate.read_text())
        return Identity(key, certificate, keystore)


def new_key(key: Path) -> list[str]:
    return ["req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", str(key)]


def openssl(*words: str) -> None:
    subprocess.run(["openssl", *words], check=True, capture_output=True, timeout=HANG_SECONDS)
