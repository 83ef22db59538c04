"""Nothing that grpc-java sends after a charge frees the charge's key."""

from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from harness import MONEY, TENANT, TIMEOUT, free_port, fresh_key, install, wait_for

OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]
either_policy = pytest.mark.parametrize("policy", [MONEY, TENANT], ids=["money", "default"])


class Payments:
    """grpc_java/Payments.java behind a gateway. A call's key also names its order."""

    def __init__(self, start, gateway, policy, settings):
        self.start, self.settings, self.port, self.servers = start, settings, free_port(), []
        self.restart()
        address = f"127.0.0.1:{gateway(self.port, policy).port}"
        self.channel = grpc.insecure_channel(address, OPTIONS)
        self.wait_until_served()

    def restart(self):
        self.kill()
        arguments = install("rpc-java") / "grpc_java/arguments"
        command = ["java", f"@{arguments}", "shop.Payments", self.port, *self.settings.split()]
        self.servers.append(self.start(command, self.port))

    def kill(self):
        if self.servers and self.servers[-1].child.returncode is None:
            self.servers[-1].stop()

    def stop(self):
        self.channel.close()

    def wait_until_served(self):
        wait_for(lambda: self.call(fresh_key()).code() == grpc.StatusCode.OK)

    def call(self, key, steps=""):
        """Starts a call. Its `code()` waits for the end."""
        metadata = [("authorization", "Bearer dev"), ("idempotency-key", key)]
        charge = self.channel.unary_unary("/shop.Payments/Charge")
        return charge.future(f"{key} {steps}".encode(), TIMEOUT, metadata)

    def finish(self, key, steps=""):
        """Calls again while the gateway says that the key is in progress."""

        def attempt():
            call = self.call(key, steps)
            return not (call.details() or "").startswith("key-in-progress") and call

        return wait_for(attempt)

    def charges(self, key):
        return sum(server.output().count(f"charged {key}") for server in self.servers)


@pytest.fixture
def serve(own, start, gateway):
    return lambda policy, settings="": own(Payments(start, gateway, policy, settings))


def test_payment_runs_once_and_replays(serve):
    payments, key = serve(MONEY), fresh_key()
    first, retry = payments.finish(key), payments.finish(key)
    assert retry.result() == first.result()
    assert ("idempotent-replayed", "true") in retry.initial_metadata()
    assert payments.charges(key) == 1


def test_handler_that_passes_on_envoys_text_runs_once(serve):
    payments, key = serve(MONEY), fresh_key()
    assert payments.finish(key, "pass-on").code() == grpc.StatusCode.UNAVAILABLE
    payments.finish(key, "pass-on")
    assert payments.charges(key) == 1


@either_policy
@pytest.mark.parametrize(
    ("settings", "steps", "succeeds"),
    [
        ("", "shutdown sleep", True),
        ("", "shutdown-now sleep", False),
        ("", "shutdown sleep shutdown-now sleep", False),
        ("age", "sleep", True),
        ("age grace", "sleep", False),
        ("", "throw", False),
        ("", "large-response", True),
        ("", "large-metadata", False),
    ],
)
def test_failure_after_the_charge_does_not_free_the_key(serve, policy, settings, steps, succeeds):
    payments, key = serve(policy, settings), fresh_key()
    first = payments.finish(key, steps)
    assert (first.code() == grpc.StatusCode.OK) == succeeds, first.details()
    if "shutdown" in steps:
        payments.restart()
    payments.wait_until_served()
    payments.finish(key, steps)
    assert payments.charges(key) == 1


@either_policy
def test_killed_server_does_not_free_the_key(serve, policy):
    payments, key = serve(policy), fresh_key()
    first = payments.call(key, "sleep")
    wait_for(lambda: payments.charges(key))
    payments.restart()
    assert first.code() != grpc.StatusCode.OK
    payments.wait_until_served()
    payments.finish(key, "sleep")
    assert payments.charges(key) == 1


@either_policy
@pytest.mark.parametrize("settings", ["age", "age grace", "one-call"])
def test_concurrent_calls_run_at_most_once(serve, policy, settings):
    """New calls race with each GOAWAY, or with the limit of a connection."""
    payments, keys = serve(policy, settings), [fresh_key() for _ in range(200)]

    def call_twice(key):
        payments.finish(key, "pause")
        return payments.finish(key, "pause").code()

    with ThreadPoolExecutor(4) as clients:
        codes = list(clients.map(call_twice, keys))
    assert max(payments.charges(key) for key in keys) == 1
    if "grace" not in settings:
        assert set(codes) == {grpc.StatusCode.OK}
