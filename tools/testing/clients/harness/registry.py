"""A stand-in for a schema registry, with fixed responses."""

import base64
import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

USER_INFO = "anna:password"


class Registry(HTTPServer):
    """Answers the paths of `schemas`, to the user of USER_INFO. The longest path with a part of the query wins, and an `error_code` is the status."""

    def __init__(self, schemas: dict[str, dict[str, object]]) -> None:
        super().__init__(("127.0.0.1", 0), Answer)
        self.schemas, self.url = schemas, f"http://127.0.0.1:{self.server_port}/"
        self.requests = 0
        # The next requests get these statuses.
        self.failures: list[int] = []
        self.needed_headers = {"Authorization": f"Basic {base64.b64encode(USER_INFO.encode()).decode()}"}
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()


class Answer(BaseHTTPRequestHandler):
    """One request."""

    server: Registry

    def do_GET(self) -> None:
        self.server.requests += 1
        path, _, query = self.path.partition("?")
        matching = [key for key in list(self.server.schemas) if key.partition("?")[0] == path and key.partition("?")[2] in query]
        schema = self.server.schemas.get(max(matching, key=len, default=""))
        if self.server.failures:
            schema = {"error_code": self.server.failures.pop(0)}
        is_allowed = all(self.headers[name] == value for name, value in self.server.needed_headers.items())
        self.send_response_only(401 if not is_allowed else int(str(schema.get("error_code", 200))) if schema else 404)
        self.end_headers()
        self.wfile.write(json.dumps(schema or {"error_code": 40403}).encode())

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.do_GET()
