"""Calls grpcio_server.py through a gateway. usage: grpcio_client.py ADDRESS API_KEY"""

import json
import queue
import sys
import time
import unittest
import uuid

import grpc
from grpc import StatusCode

ADDRESS, API_KEY = sys.argv[1:]
CLIENT_BODY_TIMEOUT = 6
RETRY_POLICY = {
    "maxAttempts": 5,
    "initialBackoff": "0.1s",
    "maxBackoff": "1s",
    "backoffMultiplier": 2,
    "retryableStatusCodes": ["UNAVAILABLE"],
}
NO_PROXY = ("grpc.enable_http_proxy", 0)
CONFIG = ("grpc.service_config", json.dumps({"methodConfig": [{"name": [{}], "retryPolicy": RETRY_POLICY}]}))
plain = grpc.insecure_channel(ADDRESS, [NO_PROXY])
retrying = grpc.insecure_channel(ADDRESS, [NO_PROXY, CONFIG])


def method(kind, name, channel=plain):
    return getattr(channel, kind)(f"/shop.Payments/{name}")


def until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


class Calls(unittest.TestCase):
    def setUp(self):
        self.key = str(uuid.uuid4())
        self.metadata = [
            ("authorization", f"Bearer {API_KEY}"),
            ("idempotency-key", self.key),
            ("proof-bin", b"\x00\xff\r\n"),
        ]

    def start(self, steps, channel=plain, timeout=60, **options):
        charge = method("unary_unary", "Charge", channel)
        return charge.future(steps.encode(), metadata=self.metadata, timeout=timeout, **options)

    def executions(self):
        return int(method("unary_unary", "Count")(self.key.encode(), timeout=60))

    def open_gate(self):
        method("unary_unary", "Open")(self.key.encode(), timeout=60)

    def assert_replay(self, call):
        metadata = dict(call.initial_metadata() + call.trailing_metadata())
        self.assertEqual(metadata.get("idempotent-replayed"), "true")
        self.assertEqual(self.executions(), 1)

    def assert_trailers(self, call):
        trailers = [tuple(it) for it in call.trailing_metadata() if it[0] in ("receipt", "proof-bin")]
        self.assertCountEqual(trailers, [("receipt", "a"), ("receipt", "b"), ("proof-bin", b"\x00\xff\r\n")])

    def assert_problem(self, call, code, problem):
        self.assertEqual((call.code(), call.details().partition(":")[0]), (code, problem))

    def test_success_is_replayed_with_its_trailers(self):
        for options in ({}, {"compression": grpc.Compression.Gzip}):
            self.setUp()
            steps = "padding " * 200
            first = self.start(steps, **options)
            self.assertEqual(first.result(), (retry := self.start(steps, **options)).result())
            self.assert_trailers(first)
            self.assert_trailers(retry)
            self.assert_replay(retry)
            self.assert_problem(self.start("other"), StatusCode.INVALID_ARGUMENT, "key-reused")

    def test_rejection_is_replayed_with_its_trailers(self):
        for steps in ("fail=FAILED_PRECONDITION", "headers fail=FAILED_PRECONDITION"):
            self.setUp()
            for _ in range(2):
                call = self.start(steps)
                self.assertEqual((call.code(), call.details()), (StatusCode.FAILED_PRECONDITION, "déclinée: 100%"))
                self.assert_trailers(call)
            self.assert_replay(call)

    def test_transient_error_releases_the_key(self):
        for code in ("UNAVAILABLE", "UNAUTHENTICATED", "RESOURCE_EXHAUSTED"):
            for steps in (f"fail-once={code}", f"headers fail-once={code}"):
                self.setUp()
                self.assertEqual(self.start(steps).code(), StatusCode[code])
                self.assertEqual(self.start(steps).code(), StatusCode.OK)

    def test_status_that_may_hide_an_execution_blocks_the_key(self):
        for steps in ("fail=INTERNAL", "fail=DEADLINE_EXCEEDED", "fail=CANCELLED", f"size={3 << 20}"):
            self.setUp()
            self.assert_problem(self.start(steps), StatusCode.UNAVAILABLE, "outcome-unknown")
            self.assert_problem(self.start(steps), StatusCode.UNKNOWN, "outcome-indeterminate")
            self.assertEqual(self.executions(), 1)

    def test_execution_outlives_the_deadline_and_a_retry_policy_gets_its_result(self):
        until(lambda: self.start("headers wait", timeout=1).code() != StatusCode.OK and self.executions())
        duplicate = self.start("headers wait")
        self.assert_problem(duplicate, StatusCode.UNAVAILABLE, "key-in-progress")
        self.assertGreater(int(dict(duplicate.trailing_metadata())["grpc-retry-pushback-ms"]), 0)
        retry = self.start("headers wait", retrying)
        self.open_gate()
        self.assertEqual(retry.code(), StatusCode.OK)
        self.assert_replay(retry)

    def test_large_response_is_delivered_but_not_replayed(self):
        first = self.start(f"size={1 << 20}")
        self.assertEqual(len(first.result()), 1 << 20)
        self.assert_trailers(first)
        self.assert_problem(self.start(f"size={1 << 20}"), StatusCode.ALREADY_EXISTS, "response-not-replayable")

    def test_missing_credential_is_unauthenticated(self):
        self.metadata.pop(0)
        self.assert_problem(self.start(""), StatusCode.UNAUTHENTICATED, "unauthenticated")

    def test_keyed_server_stream_is_live_and_replayed(self):
        first = method("unary_stream", "Statement")(b"wait", metadata=self.metadata, timeout=60)
        messages = [next(first)]
        self.open_gate()
        messages.extend(first)
        retry = method("unary_stream", "Statement")(b"wait", metadata=self.metadata, timeout=60)
        self.assertEqual((list(retry), len(messages)), (messages, 2))
        self.assert_trailers(retry)
        self.assert_replay(retry)

    def test_keyed_client_stream_is_replayed(self):
        for _ in range(2):
            call = method("stream_unary", "Total").future(iter([b"ab", b"c"]), metadata=self.metadata, timeout=60)
            self.assertEqual(call.result(), b"3")
        self.assert_replay(call)

    def test_open_stream_passes_without_a_key_and_is_refused_with_one(self):
        outgoing, blocked = queue.Queue(), queue.Queue()
        for messages in (outgoing, blocked):
            self.addCleanup(messages.put, None)
            messages.put(b"ping")
        unkeyed = method("stream_stream", "Echo")(iter(outgoing.get, None), timeout=60)
        self.assertEqual(next(unkeyed), b"ping")
        idle_since = time.monotonic()
        keyed = method("stream_stream", "Echo")(iter(blocked.get, None), metadata=self.metadata, timeout=60)
        self.assert_problem(keyed, StatusCode.INVALID_ARGUMENT, "invalid-request")
        self.assertEqual(self.executions(), 0)
        until(lambda: time.monotonic() > idle_since + CLIENT_BODY_TIMEOUT + 0.2)
        outgoing.put(b"x" * 1_000_000)
        self.assertEqual(len(next(unkeyed)), 1_000_000)
        outgoing.put(None)
        self.assertEqual((list(unkeyed), unkeyed.code()), ([], StatusCode.OK))


unittest.main(argv=sys.argv[:1])
