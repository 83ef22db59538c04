"""Keys in messages, journal markers and open streams. usage: grpcio_messages.py GATEWAY UPSTREAM API_KEY"""

import queue
import sys
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc

GATEWAY, UPSTREAM, API_KEY = sys.argv[1:]
CALLER = [("authorization", f"Bearer {API_KEY}")]
executions: list[bytes] = []


def chat(requests: Iterator[bytes], _context: grpc.ServicerContext) -> Iterator[bytes]:
    for request in requests:
        executions.append(request)
        yield request


def order(request: bytes, context: grpc.ServicerContext) -> bytes:
    executions.append(request)
    is_done = executions.count(request) > 1
    marker = "complete" if is_done else "incomplete"
    context.set_trailing_metadata([("idempotency-journal", f'{marker}; database=""')])
    return b"done" if is_done else b"half"


class Calls(unittest.TestCase):
    def setUp(self) -> None:
        self.channel = self.enterContext(grpc.insecure_channel(GATEWAY, [("grpc.enable_http_proxy", 0)]))

    def test_key_in_message_runs_once(self) -> None:
        call = self.channel.unary_unary("/shop.Payments/Chat")
        for key, compression in [(b"a", None), (b"b", grpc.Compression.Gzip), (b"c", grpc.Compression.Deflate)]:
            message = b"\n\x7f" + b"x" * 127 + b"\x1a\x01" + key
            for _ in range(2):
                self.assertEqual(call(message, metadata=CALLER, compression=compression, timeout=30), message)
            self.assertEqual(executions.count(message), 1)

    def test_streams_without_a_key_stay_open_on_one_channel(self) -> None:
        for _ in range(110):
            requests: queue.Queue[bytes | None] = queue.Queue()
            requests.put(b"\n\x01x")
            self.addCleanup(requests.put, None)
            stream = self.channel.stream_stream("/shop.Payments/Chat")(iter(requests.get, None))
            self.addCleanup(stream.cancel)
            self.assertEqual(next(stream), b"\n\x01x")
            self.assertEqual(self.channel.unary_unary("/shop.Payments/Chat")(b"", timeout=20), b"")

    def test_marker_in_trailers_causes_a_resend(self) -> None:
        order = self.channel.unary_unary("/shop.Payments/Order")
        for _ in range(2):
            response, call = order.with_call(b"order", metadata=[*CALLER, ("idempotency-key", "k")], timeout=30)
            self.assertEqual(response, b"done")
            self.assertNotIn("idempotency-journal", dict(call.trailing_metadata()))
        self.assertEqual(executions.count(b"order"), 2)


methods = {"Chat": grpc.stream_stream_rpc_method_handler(chat), "Order": grpc.unary_unary_rpc_method_handler(order)}
server = grpc.server(ThreadPoolExecutor(128), [grpc.method_handlers_generic_handler("shop.Payments", methods)])
server.add_insecure_port(UPSTREAM)
server.start()
try:
    unittest.main(argv=sys.argv[:1])
finally:
    server.stop(0).wait()
