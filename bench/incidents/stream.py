"""An endless stream of server-sent events, and a browser that stays subscribed to it.

The stream has a server of its own, because an open response would keep a replica from restarting.
"""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PATH = "/events"
INTERVAL = 0.5


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response_only(200)
        self.send_header("content-type", "text/event-stream")
        self.send_header("x-accel-buffering", "no")
        self.end_headers()
        with suppress(OSError):
            while True:
                self.wfile.write(b"data: tick\n\n")
                time.sleep(INTERVAL)


@contextmanager
def serving(port: int) -> Iterator[None]:
    with ThreadingHTTPServer(("127.0.0.1", port), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()


@contextmanager
def subscribed(port: Callable[[], int]) -> Iterator[None]:
    """Wait for the first event, and reconnect to the current port whenever the stream ends."""
    has_event = threading.Event()
    stopped = threading.Event()

    def listen() -> None:
        while not stopped.wait(INTERVAL):
            connection = HTTPConnection("127.0.0.1", port(), timeout=30)
            with suppress(OSError, HTTPException), closing(connection):
                connection.request("GET", PATH)
                response = connection.getresponse()
                while response.status == 200 and response.readline() and not stopped.is_set():
                    has_event.set()

    threading.Thread(target=listen, daemon=True).start()
    try:
        if not has_event.wait(30):
            raise RuntimeError("the event stream does not open; run again with --logs")
        yield
    finally:
        stopped.set()
