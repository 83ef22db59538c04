"""An API that counts its executions. A POST is one, and a GET reads the count.

usage: python3 counter.py [PORT]     (default: 3000)
"""

import json
import sys
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

executions: list[bytes] = []


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        executions.append(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        self.send_count(HTTPStatus.CREATED)

    def do_GET(self) -> None:
        self.send_count(HTTPStatus.OK)

    def send_count(self, status: HTTPStatus) -> None:
        body = json.dumps({"executions": len(executions)}).encode() + b"\n"
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    port = int(sys.argv[1]) if sys.argv[1:] else 3000
    ThreadingHTTPServer(("127.0.0.1", port), Handler).serve_forever()
