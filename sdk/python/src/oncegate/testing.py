"""Clients for unit tests, which keep their records in memory and need no cluster.

Every operation has the default settings, except that leases and records never expire. These clients
cannot serve middleware, whose rules are the server's.
"""

import base64
import itertools
import json
from dataclasses import dataclass
from typing import Any

from ._async_client import AsyncClient
from ._client import Client
from ._errors import JsonObject
from ._json import encode
from ._protocol import Protocol
from ._transport import Reply

__all__ = ["AsyncInMemoryClient", "InMemoryClient"]

_KEY_MAX = 255
_SNAPSHOT_MAX = 64 << 10
_LEASE = {"lease_ms": 86_400_000, "lease_expires_in_ms": 86_400_000}


class AsyncInMemoryClient(AsyncClient):
    """An `AsyncClient` with its own, empty set of records."""

    def __init__(self) -> None:
        self._transport = _Records()
        self._protocol = Protocol(
            self._transport.send, timeout=30, request_timeout=4, is_durable=False
        )


class InMemoryClient(Client):
    """A `Client` with its own, empty set of records."""

    def __init__(self) -> None:
        self._client = AsyncInMemoryClient()


@dataclass
class _Record:
    payload: str
    fence: int
    state: str = "claimed"
    body: bytes | None = None


class _Records:
    """A transport that answers the claims API itself, on the background thread."""

    def __init__(self) -> None:
        self._records: dict[bytes, _Record] = {}
        self._fences = itertools.count(1)

    async def send(self, path: str, body: bytes, timeout: float) -> Reply:
        call = json.loads(body)
        if path.startswith("/http"):
            return _problem(400, "invalid-request", "middleware needs a server; run `oncegate dev`")
        if path.startswith("/batch"):
            replies = [self._call(path.removeprefix("/batch"), it) for it in call["items"]]
            return Reply(200, {"results": [it._asdict() for it in replies]}, None)
        return self._call(path, call)

    async def aclose(self) -> None:
        """There are no connections."""

    def _call(self, path: str, call: JsonObject) -> Reply:
        key = call["key"]
        if not (isinstance(key, str) and key.isascii() and key.isprintable() and key.strip()):
            return _problem(400, "key-malformed", "the key is blank or not text")
        if len(key) > _KEY_MAX:
            return _problem(400, "key-too-long", f"the key is longer than {_KEY_MAX} bytes")
        name = encode([call["operation"], call["sub_account"], key])
        if not path:
            return self._claim(name, _canonical(call["payload"]))
        record = self._records.get(name)
        if not record or record.fence != call.get("fence") or record.state == "completed":
            return _problem(409, "stale-fence", "the grant has ended")
        if path == "/complete":
            return _complete(record, call)
        if path == "/release":
            del self._records[name]
        elif path == "/unknown":
            record.state = "indeterminate"
        return Reply(200, {"state": record.state} | _LEASE, None)

    def _claim(self, name: bytes, payload: str) -> Reply:
        if not (record := self._records.get(name)):
            record = self._records[name] = _Record(payload, next(self._fences))
            grant = {"state": "claimed", "fence": record.fence, "token": "", "attempt_no": 1}
            return Reply(201, grant | _LEASE, None)
        if record.payload != payload:
            return _problem(422, "key-reused", "the key was used with a different payload")
        if record.state == "claimed":
            return _problem(409, "key-in-progress", "the work is running")._replace(retry_after=1)
        if record.state == "indeterminate":
            return _problem(409, "outcome-indeterminate", "an earlier attempt may have run")
        if record.body is None:
            return _problem(409, "response-not-replayable", "the result was not stored")
        response = {"body_base64": base64.b64encode(record.body).decode()}
        return Reply(200, {"state": "completed", "response": response}, None)


def _complete(record: _Record, call: JsonObject) -> Reply:
    if "json" in call:
        body = encode(call["json"])
    else:
        text = call["response"].get("body_base64")
        body = text and base64.b64decode(text)
    if body and len(body) > _SNAPSHOT_MAX:
        return _problem(413, "body-too-large", "the result exceeds 64 KiB")
    record.state, record.body = "completed", body
    return Reply(200, {"state": record.state}, None)


def _canonical(payload: Any) -> str:
    """Equal for documents that differ only in the order of members or the spelling of numbers."""

    def number(text: str) -> float:
        return int(value) if (value := float(text)).is_integer() else value

    return json.dumps(json.loads(json.dumps(payload), parse_float=number), sort_keys=True)


def _problem(status: int, code: str, detail: str) -> Reply:
    retryable = code == "key-in-progress"
    return Reply(status, dict(status=status, code=code, detail=detail, retryable=retryable), None)
