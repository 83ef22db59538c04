"""Turns each request into an event of API Gateway for Mangum, and runs one invocation at a time."""

import base64
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from hosted_asgi import app
from mangum import Mangum

# Mangum keeps one event loop, in the thread that creates it. It runs the lifespan for each event.
runtime = ThreadPoolExecutor(1)
handler = runtime.submit(Mangum, app).result()


class ApiGateway(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        request = {"method": self.command, "path": self.path, "sourceIp": "127.0.0.1"}
        event = {
            "version": "2.0",
            "rawPath": self.path,
            "rawQueryString": "",
            "headers": dict(self.headers),
            "requestContext": {"http": request},
            "body": base64.b64encode(body).decode(),
            "isBase64Encoded": True,
        }
        result = runtime.submit(handler, event, None).result()
        self.send_response(result["statusCode"])
        for name, value in result["headers"].items():
            self.send_header(name, value)
        self.end_headers()
        decode = base64.b64decode if result["isBase64Encoded"] else str.encode
        self.wfile.write(decode(result["body"]))

    do_GET = do_POST


server = ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), ApiGateway)
signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
server.serve_forever()
runtime.shutdown()
