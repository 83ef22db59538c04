"""Converts keys to the printable ASCII that the cluster accepts, as every client does."""

import base64
import hashlib
import re
from uuid import UUID

Key = str | int | UUID

_PREFIX = "oncegate-key:"
_DIGEST_FORM = re.compile(_PREFIX + "[A-Za-z0-9_-]{43}")


def encode_key(key: Key) -> str:
    """Return the text under which the cluster stores `key`, for looking up its record."""
    if isinstance(key, UUID):
        return str(key)
    if isinstance(key, int) and not isinstance(key, bool):
        return str(int(key))
    if not isinstance(key, str):
        raise TypeError(f"a key must be a str, an int or a UUID, not {type(key).__name__}")
    if key.isascii() and key.isprintable() and not _DIGEST_FORM.fullmatch(key):
        return key
    digest = hashlib.sha256(key.encode()).digest()
    return _PREFIX + base64.urlsafe_b64encode(digest).decode().rstrip("=")


def derived_key(*lines: object) -> str:
    """Has the form of a random UUID, which some providers require."""
    digest = hashlib.sha256("\n".join(map(str, lines)).encode()).digest()
    return str(UUID(bytes=digest[:16], version=4))


def spellings(key: Key) -> list[object]:
    """What to send for `key`. The second applies if the cluster finds the first malformed."""
    try:
        encoded = encode_key(key)
    except (TypeError, UnicodeEncodeError):
        # The cluster rejects it, or takes a natural key from the payload.
        return [key]
    # A natural key is a JSON array, which may hold any text.
    may_be_natural = isinstance(key, str) and key.lstrip(" \t\r\n").startswith("[")
    return [key, encoded] if may_be_natural and key != encoded else [encoded]
