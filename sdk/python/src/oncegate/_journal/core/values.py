"""The stored form of results. A host gives a library's object a tag, by which it restores that."""

import json
import re
import secrets
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ..._errors import JsonObject
from ..._json import encode, simplify
from ..._results import unmasked
from .host import Host

_TAG = "$oncegate"
# Stands for the tag until the application's own members of that name have been escaped.
TAG = secrets.token_hex(16)
_RESERVED = re.compile(r"\$+oncegate")


class Entered(dict[str, Any]):
    """An operator's result. It can stand for a provider's object, so `charge.id` works too."""

    def __getattr__(self, name: str) -> Any:
        if name not in self:
            raise AttributeError(f"the operator's result has no member {name!r}")
        return self[name]


def entered_text(text: str) -> str:
    """Return the stored form of JSON that an operator has entered."""
    value = json.loads(text)
    tagged = {_TAG: ["entered"]} | value if isinstance(value, dict) else value
    return json.dumps(tagged, separators=(",", ":"), allow_nan=False)


def restore(host: Host, tag: object, fields: JsonObject) -> object:
    if tag == ["entered"]:
        return json.loads(json.dumps(fields), object_hook=Entered)
    return host.revive(tag, fields)


def whole_parts(host: Host) -> Callable[[object], object]:
    """Converts each part of a result, and refuses one that JSON would mask."""
    return lambda part: unmasked(host.flatten(part))


def to_text(result: object, host: Host, is_result: bool = False) -> str:
    """The text is ASCII, so that it survives any connection's character set."""

    def escape(members: JsonObject) -> JsonObject:
        return {
            _TAG if name == TAG else f"${name}" if _RESERVED.fullmatch(name) else name: it
            for name, it in members.items()
        }

    convert = whole_parts(host) if is_result else host.flatten
    form = json.loads(encode(simplify(result, convert)), object_hook=escape)
    return json.dumps(form, separators=(",", ":"))


def from_text(text: str, restore: Callable[[object, JsonObject], object]) -> Any:
    def unescape(members: JsonObject) -> object:
        tag = members.pop(_TAG, None)
        members = {k[1:] if _RESERVED.fullmatch(k) else k: v for k, v in members.items()}
        with suppress(ImportError):  # A deploy has removed the library.
            return restore(tag, members) if tag else members
        return members

    return json.loads(text, object_hook=unescape)
