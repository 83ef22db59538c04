"""Built-in retries must not repeat a call. usage: grpcio_retries.py GATEWAY UPSTREAM API_KEY"""

import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc

GATEWAY, UPSTREAM, API_KEY = sys.argv[1:]
BACKOFF = {"initialBackoff": "0.2s", "maxBackoff": "2s", "backoffMultiplier": 2}
RETRIES = {"maxAttempts": 5, "retryableStatusCodes": ["UNAVAILABLE"], **BACKOFF}
CONFIG = json.dumps({"methodConfig": [{"name": [{}], "retryPolicy": RETRIES}]})
executions: list[bytes] = []


def outlast_connection(request: bytes, context: grpc.ServicerContext) -> bytes:
    executions.append(request)
    ended = threading.Event()
    if context.add_callback(ended.set):
        ended.wait(60)
    return b""


def pass_on(request: bytes, context: grpc.ServicerContext) -> None:
    executions.append(request)
    context.abort(grpc.StatusCode.UNAVAILABLE, "no healthy upstream")


def problem(method: str, *metadata: tuple[str, str]) -> str:
    with grpc.insecure_channel(GATEWAY, [("grpc.enable_http_proxy", 0), ("grpc.service_config", CONFIG)]) as channel:
        call = channel.unary_unary(f"/shop.Payments/{method}").future(
            method.encode(), metadata=[("authorization", f"Bearer {API_KEY}"), *metadata], timeout=60
        )
        return str(call.details()).partition(":")[0]


methods = dict.fromkeys(["Charge", "Refund"], grpc.unary_unary_rpc_method_handler(outlast_connection))
methods["Payout"] = grpc.unary_unary_rpc_method_handler(pass_on)
server = grpc.server(
    ThreadPoolExecutor(8),
    [grpc.method_handlers_generic_handler("shop.Payments", methods)],
    options=[("grpc.max_connection_age_ms", 1000), ("grpc.max_connection_age_grace_ms", 1000)],
)
server.add_insecure_port(UPSTREAM)
server.start()
problems = [problem(method, ("idempotency-key", "k")) for method in ["Payout", "Charge"]]
problems.append(problem("Refund"))
server.stop(0).wait()
assert executions == [b"Payout", b"Charge"], executions
assert problems == ["outcome-indeterminate", "outcome-indeterminate", "key-missing"], problems
