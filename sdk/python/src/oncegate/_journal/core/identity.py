"""Reads a database's identity, and compares it with a request's pin."""

import secrets
from collections.abc import Mapping
from typing import Any

from .connection import Connect, run_alone
from .header import Header

_AURORA_REFUSALS = ("wal_level must be set to", "not supported for Aurora")
# The numbers of parts in the identities of PostgreSQL and Aurora, and in a short pin of MariaDB.
_WITH_TIMELINE = 5
_WITHOUT_TIMELINE = 4
_WITHOUT_DISK = 3


async def identify(connect: Connect) -> str:
    """Return the database's identity. A failover changes it, so it must never be cached."""
    (identity,) = await read_with_identity(connect, "identify", {})
    return str(identity)


async def read_with_identity(
    connect: Connect, statement: str, values: Mapping[str, object]
) -> tuple[Any, ...]:
    """Return the only row of a statement whose first column is the identity."""
    row = await _read(connect, statement, values)
    if row[0] is None:
        await run_alone(connect, "enroll", {"attempt": secrets.token_hex(16)})
        row = await _read(connect, statement, values)
    return row[0] or "", *row[1:]


async def _read(connect: Connect, statement: str, values: Mapping[str, object]) -> tuple[Any, ...]:
    try:
        reply = await run_alone(connect, statement, values)
    except Exception as error:
        if not refuses_timeline(error):
            raise
        reply = await run_alone(connect, f"{statement}+timeless", values)
    return reply.rows[0]


def refuses_timeline(error: Exception) -> bool:
    """A standby's refusal has the same SQLSTATE as Aurora's, so only the message tells."""
    return any(refusal in str(error) for refusal in _AURORA_REFUSALS)


def pinned_variations(header: Header) -> str:
    """The variations that make a statement compare the pin with an identity of its own form."""
    if not header.required:
        return ""
    timeline = "" if _parts(header) == _WITH_TIMELINE else "+timeless"
    return f"+pinned{timeline}" + ("+diskless" if _keeps_released_form(header) else "")


def matches_pin(identity: str, header: Header) -> bool:
    is_short = _parts(header) == _WITHOUT_TIMELINE or _keeps_released_form(header)
    shortened = identity.rpartition("-")[0]
    return identity == header.database or (is_short and shortened == header.database)


def _keeps_released_form(header: Header) -> bool:
    return _parts(header) == _WITHOUT_DISK and not header.movable


def _parts(header: Header) -> int:
    """The sign of a negative system identifier separates nothing."""
    return header.database.replace("--", "-").count("-") + 1
