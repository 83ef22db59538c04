"""An application that notes each payment's key in the file `ledger`."""

import json
import os
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        order = json.loads(self.rfile.read(int(self.headers["content-length"])))
        with open("ledger", "a") as ledger:
            ledger.write(f"{order['key']}\n")

        receipt = uuid.uuid4().hex.encode()
        self.send_response(201)
        self.send_header("content-length", str(len(receipt)))
        self.end_headers()
        self.wfile.write(receipt)


ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
