"""The four ways to a server: through nginx or the gateway, each with and without a key."""

import collections
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from harness import fresh_key, wait_for
from wire import Reply, Request, exchange

# The API checks its own tokens, as it would behind nginx.
POLICY = """
[auth.passthrough]
tenant = "shop"
from = ["header:Authorization"]
credentials = "stable"

[[operation]]
match = "POST /events"
stream = true
"""


@dataclass(frozen=True)
class Lane:
    proxy: str
    port: int
    has_key: bool

    def __str__(self):
        return self.proxy + (", key" if self.has_key else "")

    def label(self, request, effect):
        """Adds the credential, the name of the effect, and the same name as a key."""
        key = [f"Idempotency-Key: {effect}"] if self.has_key else []
        return request.plus("Authorization: Bearer token", f"X-Effect: {effect}", *key)

    def send(self, request, effect=None):
        """Sends a new request. With `effect`, this is a retry, which waits for the first try."""
        effect = effect or fresh_key()

        def attempt():
            reply = exchange(self.port, self.label(request, effect))
            return reply.code not in ("shard-unavailable", "key-in-progress") and reply

        return Call(self, request, effect, wait_for(attempt))


@dataclass
class Call:
    lane: Lane
    request: Request
    effect: str
    reply: Reply

    @property
    def has_key(self):
        """The gateway ignores the key of any other method."""
        return self.lane.has_key and self.request.method in ("POST", "PATCH")

    def retry(self):
        return self.lane.send(self.request, self.effect).reply


class Lanes(collections.namedtuple("Lanes", "nginx nginx_key gateway gateway_key")):
    @classmethod
    def of(cls, nginx, gateway):
        """`nginx` and `gateway` are ports."""
        ports = {"nginx": nginx, "gateway": gateway}
        return cls(*(Lane(*proxy, has_key) for proxy in ports.items() for has_key in (False, True)))


def send_all(lane, requests, clients):
    with ThreadPoolExecutor(clients) as pool:
        return list(pool.map(lane.send, requests))


@dataclass
class Tally:
    """What became of a lane's requests. A client with a key retries once after a failure."""

    sent: int = 0
    # Executions at the servers.
    ran: int = 0
    # Requests that ran more than once.
    twice: int = 0
    # Requests whose first try did not get the handler's response.
    failed: int = 0
    # Keys whose retry was refused, because their outcome is unknown.
    blocked: int = 0
    # Requests that never ran, although they got the handler's response or a replay.
    missing: int = 0

    @classmethod
    def of(cls, calls, servers, is_answer):
        """`is_answer(call)` says whether the call has the response that its handler sends."""
        failed = [call for call in calls if not is_answer(call)]
        retries = {call.effect: call.retry() for call in failed if call.has_key}
        ledger = sum((server.ledger() for server in servers), collections.Counter())
        answered = [call.effect for call in calls if is_answer(call)]
        answered += [effect for effect, reply in retries.items() if reply.is_replay]
        # pytest shows this if the test has failed.
        if kinds := collections.Counter((it.reply.status, it.reply.code) for it in failed):
            print(f"{calls[0].lane}: failed with {dict(kinds)}")
        return cls(
            sent=len(calls),
            ran=sum(ledger[call.effect] for call in calls),
            twice=sum(ledger[call.effect] > 1 for call in calls),
            failed=len(failed),
            blocked=sum(reply.code == "outcome-indeterminate" for reply in retries.values()),
            missing=sum(not ledger[effect] for effect in answered),
        )

    def __str__(self):
        faults = ["twice", "failed", "blocked", "missing"]
        notes = [f"{getattr(self, name)} {name}" for name in faults if getattr(self, name)]
        return ", ".join([f"{self.ran}/{self.sent}", *notes])

    @property
    def is_safe(self):
        """No request ran twice, and each response had its effect."""
        return not self.twice and not self.missing

    @property
    def is_flawless(self):
        return self == Tally(self.sent, self.sent)


def is_created(call):
    return (call.reply.status, call.reply.body) == (201, call.effect.encode())
