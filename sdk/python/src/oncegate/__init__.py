"""Run work at most once per idempotency key."""

from ._async_client import AsyncClient
from ._client import Client
from ._errors import (
    FinalError,
    IndeterminateError,
    InProgressError,
    KeyReusedError,
    LeaseLostError,
    NothingSent,
    NotRecordedError,
    NotReplayableError,
    OncegateError,
    SerializationError,
    UnavailableError,
    UncommittedError,
)
from ._grant import Grant, current_grant
from ._job import Outcome, RunOptions
from ._keys import Key, encode_key
from ._serializer import Serializer, TypedSerializer

__all__ = [
    "AsyncClient",
    "Client",
    "FinalError",
    "Grant",
    "InProgressError",
    "IndeterminateError",
    "Key",
    "KeyReusedError",
    "LeaseLostError",
    "NotRecordedError",
    "NotReplayableError",
    "NothingSent",
    "OncegateError",
    "Outcome",
    "RunOptions",
    "SerializationError",
    "Serializer",
    "TypedSerializer",
    "UnavailableError",
    "UncommittedError",
    "current_grant",
    "encode_key",
]
