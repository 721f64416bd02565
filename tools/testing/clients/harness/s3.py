"""S3 on the loopback address: SeaweedFS and MinIO, a proxy with TLS before them that fails on command, and a small server in memory."""

import hashlib
import hmac
import http.client
import json
import os
import re
import shutil
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, quote, unquote, urlsplit

from harness.certificates import Identity
from harness.places import BUILD, free_port
from harness.until import until

ACCESS_KEY, SECRET_KEY, BUCKET = "backup", "secret/of+the-test", "backups"
WEED = shutil.which("weed", path=BUILD / "tools/seaweedfs/bin") or shutil.which("weed")
MINIO = shutil.which("minio", path=BUILD / "tools/minio/bin") or shutil.which("minio")
EXPIRING_RULE = "<Rule><ID>old</ID><Status>Enabled</Status><Filter/><Expiration><Days>30</Days></Expiration></Rule>"


class Seaweed:
    """`weed server` with one bucket. The test reads and changes objects through its filer, which needs no signature."""

    def __init__(self, weed: str, folder: Path) -> None:
        folder.mkdir(parents=True)
        self.folder = folder
        identity = {"name": "backup", "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}], "actions": ["Read", "Write", "List"]}
        (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        ports = {f"{part}.{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("port", "port.grpc")}
        self.port, self.filer_port = ports["s3.port"], ports["filer.port"]
        options = ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-dir=.", "-master.volumeSizeLimitMB=1024", "-volume.max=32"]
        options += ["-volume.minFreeSpace=0", "-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]
        with (folder / "weed.log").open("wb") as log:
            self.process = subprocess.Popen([weed, "server", *options, *(f"-{k}={v}" for k, v in ports.items())], cwd=folder, stdout=log, stderr=log)

    def wait(self) -> None:
        """Waits until the bucket exists and takes objects."""

        def is_ready() -> bool:
            assert self.process.poll() is None, "weed has ended; see weed.log"
            try:
                return self.filer("PUT", "ready", b"x" * 4096)[0] < 300 and call(self.port, "GET", f"/{BUCKET}", b"", {})[0] == 403
            except OSError:
                return False

        until(is_ready, what="SeaweedFS")

    def filer(self, method: str, name: str, body: bytes = b"") -> tuple[int, bytes]:
        """A request for one object or directory of the bucket."""
        return call(self.filer_port, method, f"/buckets/{BUCKET}/{name}", body, {"Accept": "application/json"})

    def request(self, method: str, name: str, body: bytes = b"") -> tuple[int, bytes]:
        """A request for one object."""
        return self.filer(method, name, body)

    def part_count(self, name: str) -> int:
        """In how many parts an object was uploaded. Each small part is one chunk."""
        return len(json.loads(self.filer("GET", f"{name}?metadata=true")[1])["chunks"])

    def names(self, directory: str) -> list[str]:
        """The objects in a directory."""
        entries = json.loads(self.filer("GET", f"{directory}/?limit=100000")[1])["Entries"] or []
        return [entry["FullPath"].rsplit("/", 1)[1] for entry in entries]

    def close(self) -> None:
        """Ends the server."""
        self.process.kill()
        self.process.wait()


class Minio:
    """`minio server` with one bucket."""

    def __init__(self, minio: str, folder: Path) -> None:
        folder.mkdir(parents=True)
        self.folder, self.port = folder, free_port()
        settings = {"MINIO_ROOT_USER": ACCESS_KEY, "MINIO_ROOT_PASSWORD": SECRET_KEY, "MINIO_BROWSER": "off", "MINIO_UPDATE": "off", "HOME": str(folder)}
        with (folder / "minio.log").open("wb") as log:
            words = [minio, "server", "--address", f"127.0.0.1:{self.port}", "data"]
            self.process = subprocess.Popen(words, cwd=folder, env=os.environ | settings, stdout=log, stderr=log)

    def wait(self) -> None:
        """Waits until the bucket exists."""

        def is_ready() -> bool:
            assert self.process.poll() is None, "minio has ended; see minio.log"
            try:
                return self.signed("PUT", f"/{BUCKET}")[0] in (200, 409)
            except OSError:
                return False

        until(is_ready, what="MinIO")

    def signed(self, method: str, path: str, query: str = "", body: bytes = b"") -> tuple[int, bytes]:
        """A request with a signature of version 4. The query is encoded and sorted."""
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        headers = {"host": f"127.0.0.1:{self.port}", "x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-date": now}
        scope, names = f"{now[:8]}/us-east-1/s3/aws4_request", ";".join(headers)
        request = "\n".join([method, quote(path), query, *(f"{key}:{value}" for key, value in headers.items()), "", names, "UNSIGNED-PAYLOAD"])
        key = f"AWS4{SECRET_KEY}".encode()
        for text in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"):
            key = hmac.digest(key, text.encode(), "sha256")
        headers["authorization"] = f"AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, SignedHeaders={names}, Signature={key.hex()}"
        return call(self.port, method, f"{quote(path)}?{query}", body, headers)

    def request(self, method: str, name: str, body: bytes = b"") -> tuple[int, bytes]:
        """A request for one object."""
        return self.signed(method, f"/{BUCKET}/{name}", body=body)

    def listing(self, prefix: str) -> str:
        """The first page of the objects with this prefix."""
        return self.signed("GET", f"/{BUCKET}", f"list-type=2&prefix={quote(prefix, safe='')}")[1].decode()

    def part_count(self, name: str) -> int:
        """In how many parts an object was uploaded. Its ETag ends with that number."""
        (count,) = re.findall(r"<ETag>[^<]*-(\d+)[^<]*</ETag>", self.listing(name))
        return int(count)

    def names(self, directory: str) -> list[str]:
        """The objects in a directory."""
        return re.findall(r"<Key>[^<]*/([^</]*)</Key>", self.listing(f"{directory}/"))

    def close(self) -> None:
        """Ends the server."""
        self.process.kill()
        self.process.wait()


def call(port: int, method: str, target: str, body: bytes, headers: dict[str, str]) -> tuple[int, bytes]:
    """The status and the body of a response."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=120)
    try:
        connection.request(method, target, body, headers)
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


class Proxy(ThreadingHTTPServer):
    """Each request gets the next of `faults`: `slow down`, `no request`, `no response`, `half`, or an empty text for none."""

    def __init__(self, upstream: int, identity: Identity) -> None:
        super().__init__(("127.0.0.1", 0), Forward)
        self.upstream = upstream
        self.faults: Iterator[str] = iter(())
        self.targets: list[str] = []
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(identity.certificate, identity.key)
        self.socket = context.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Forward(BaseHTTPRequestHandler):
    """One request through the proxy."""

    server: Proxy

    def forward(self) -> None:
        """Passes the request on, unless its fault prevents that."""
        fault = next(self.server.faults, "")
        self.server.targets.append(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if fault == "no request":
            return
        status, answer = 503, b"<Error><Code>SlowDown</Code></Error>"
        if fault != "slow down":
            status, answer = call(self.server.upstream, self.command, self.path, body, dict(self.headers))
        if fault != "no response":
            self.send_response_only(status)
            self.send_header("Content-Length", str(len(answer)))
            self.end_headers()
            self.wfile.write(answer[: len(answer) // 2] if fault == "half" else answer)

    do_GET = do_PUT = do_DELETE = forward


class Memory(ThreadingHTTPServer):
    """A bucket that checks no signature and lacks If-None-Match and trailers. It also plays an HTTP proxy, but answers each request itself."""

    request_queue_size = 128

    def __init__(self, identity: Identity | None = None, delay: float = 0) -> None:
        super().__init__(("127.0.0.1", 0), Serve)
        self.objects: dict[str, bytes] = {}
        self.requests: list[tuple[str, str, dict[str, str]]] = []
        self.client_ports: set[int] = set()
        self.delay = delay
        self.port = self.server_port
        self.refused_method = ""
        self.lifecycle_rules = ""
        self.has_versions = False
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        if identity:
            self.tls.load_cert_chain(identity.certificate, identity.key)
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Serve(BaseHTTPRequestHandler):
    """The requests of one connection to the bucket in memory."""

    server: Memory
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def serve(self) -> None:
        """Answers one request."""
        self.server.requests.append((self.command, self.path, {name.lower(): value for name, value in self.headers.items()}))
        self.server.client_ports.add(self.client_address[1])
        if self.command == "CONNECT":
            self.wfile.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
            self.request = self.server.tls.wrap_socket(self.request, server_side=True)
            self.setup()
            return
        status, answer = self.perform(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        time.sleep(self.server.delay)
        version = "x-amz-version-id: 1\r\n" * self.server.has_versions
        self.wfile.write(f"HTTP/1.1 {status} -\r\n{version}Content-Length: {len(answer)}\r\n\r\n".encode() + answer)

    def perform(self, body: bytes) -> tuple[int, bytes]:
        """The status and the body of the response."""
        url, objects = urlsplit(self.path), self.server.objects
        key = unquote(url.path).removeprefix("/" if self.headers["Host"].startswith(f"{BUCKET}.") else f"/{BUCKET}/")
        if self.command == self.server.refused_method:
            return 403, b"<Error><Code>AccessDenied</Code></Error>"
        if "If-None-Match" in self.headers:
            return 501, b"<Error><Code>NotImplemented</Code></Error>"
        if url.query == "lifecycle=":
            if not self.server.lifecycle_rules:
                return 404, b"<Error><Code>NoSuchLifecycleConfiguration</Code></Error>"
            return 200, f"<LifecycleConfiguration>{self.server.lifecycle_rules}</LifecycleConfiguration>".encode()
        if url.query:
            prefix = parse_qs(url.query, keep_blank_values=True)["prefix"][0]
            entry = time.strftime("<Contents><Key>{}</Key><Size>{}</Size><LastModified>%FT%TZ</LastModified></Contents>", time.gmtime())
            names = sorted(entry.format(name, len(content)) for name, content in objects.copy().items() if name.startswith(prefix))
            return 200, f"<ListBucketResult>{''.join(names)}</ListBucketResult>".encode()
        if self.command == "GET":
            return (200, objects[key]) if key in objects else (404, b"<Error><Code>NoSuchKey</Code></Error>")
        if self.command == "PUT":
            objects[key] = body
        else:
            objects.pop(key, None)
        return 200, b""

    do_GET = do_PUT = do_DELETE = do_CONNECT = serve
