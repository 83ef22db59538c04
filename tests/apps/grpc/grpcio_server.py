"""A grpcio service whose messages are raw bytes. usage: grpcio_server.py ADDRESS [CERT KEY]"""

import collections
import itertools
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

executions = collections.Counter()
gates = collections.defaultdict(threading.Event)
serial = itertools.count(1)


def begin(context):
    metadata = dict(context.invocation_metadata())
    key = metadata.get("idempotency-key", "")
    executions[key] += 1
    context.set_trailing_metadata([("receipt", "a"), ("receipt", "b"), ("proof-bin", metadata.get("proof-bin", b""))])
    return key


def charge(request, context):
    """The request is a list of steps."""
    key = begin(context)
    for step, _, value in (word.partition("=") for word in request.decode().split()):
        if step == "headers":
            context.send_initial_metadata([("region", "eu")])
        elif step == "wait":
            gates[key].wait(60)
        elif step == "fail" or (step == "fail-once" and executions[key] == 1):
            context.abort(grpc.StatusCode[value], "déclinée: 100%")
        elif step == "size":
            return b"x" * int(value)
    return f"charge {next(serial)}".encode()


def statement(request, context):
    key = begin(context)
    yield b"first"
    if request == b"wait":
        gates[key].wait(60)
    yield f"last {next(serial)}".encode()


def total(requests, context):
    begin(context)
    return str(sum(map(len, requests))).encode()


def echo(requests, context):
    begin(context)
    yield from requests


def open_gate(key, _):
    gates[key.decode()].set()
    return b""


unary = grpc.unary_unary_rpc_method_handler
methods = {
    "Charge": unary(charge),
    "Statement": grpc.unary_stream_rpc_method_handler(statement),
    "Total": grpc.stream_unary_rpc_method_handler(total),
    "Echo": grpc.stream_stream_rpc_method_handler(echo),
    "Count": unary(lambda key, _: str(executions[key.decode()]).encode()),
    "Open": unary(open_gate),
}
handlers = [
    grpc.method_handlers_generic_handler("shop.Payments", methods),
    grpc.method_handlers_generic_handler("grpc.health.v1.Health", {"Check": unary(lambda *_: b"\x08\x01")}),
]
server = grpc.server(ThreadPoolExecutor(16), handlers, options=[("grpc.max_send_message_length", 2 << 20)])
if len(sys.argv) > 2:
    cert, private_key = (Path(name).read_bytes() for name in sys.argv[2:])
    server.add_secure_port(sys.argv[1], grpc.ssl_server_credentials([(private_key, cert)]))
else:
    server.add_insecure_port(sys.argv[1])
server.start()
server.wait_for_termination()
