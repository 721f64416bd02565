"""A stand-in for a schema registry, with fixed responses."""

import base64
import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

USER_INFO = "anna:password"


class Registry(HTTPServer):
    """Answers the paths of `schemas`, to the user of USER_INFO. A path with its query wins, and an `error_code` is the status."""

    def __init__(self, schemas: dict[str, dict[str, object]]) -> None:
        super().__init__(("127.0.0.1", 0), Answer)
        self.schemas, self.url = schemas, f"http://127.0.0.1:{self.server_port}/"
        self.requests = 0
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()


class Answer(BaseHTTPRequestHandler):
    """One request."""

    server: Registry

    def do_GET(self) -> None:
        self.server.requests += 1
        schema = self.server.schemas.get(self.path) or self.server.schemas.get(self.path.split("?")[0])
        is_allowed = self.headers["Authorization"] == f"Basic {base64.b64encode(USER_INFO.encode()).decode()}"
        self.send_response_only(401 if not is_allowed else int(str(schema.get("error_code", 200))) if schema else 404)
        self.end_headers()
        self.wfile.write(json.dumps(schema or {"error_code": 40403}).encode())
