"""Finds what a handler would read differently in the recorded copy of an error."""

from collections.abc import Collection, Iterator
from enum import Enum

from ..._errors import is_final_error
from ..._redaction import is_private

# This reaches `error.orig.diag.constraint_name`, and ends a cycle.
_MAX_DEPTH = 2


def differences(original: object, copy: object, depth: int = 0) -> Iterator[str]:
    """Yield the paths of lost or changed attributes, apart from those that are left out by rule."""
    own = getattr(original, "__dict__", {})
    names = [name for name in dir(original) if not (name.startswith("_") or is_private(name))]
    if _attribute(copy, "__cause__") is not None:
        names.append("__cause__")

    for name in names:
        value = _attribute(original, name)
        copied = _attribute(copy, name)
        if value is None:
            continue

        if copied is None:
            if name in own or isinstance(value, str | int | float | list | dict):
                yield name
        elif type(copied) is not type(value):
            is_explicit = is_final_error(original) and name == "data"
            if not (is_explicit or _reads_alike(value, copied)):
                yield name
        elif depth < _MAX_DEPTH and isinstance(value, Exception):
            yield from (f"{name}.{path}" for path in differences(value, copied, depth + 1))
        elif depth < _MAX_DEPTH and _is_view(name, value, own):
            lost = list(differences(value, copied, _MAX_DEPTH))
            if lost:
                yield name


def _reads_alike(value: object, copied: object) -> bool:
    """A tuple still reads alike as a list, but an enum or a `Decimal` does not as a string."""
    is_similar = isinstance(value, (Collection, type(copied)))
    return is_similar and not isinstance(value, Enum | bytes)


def _is_view(name: str, value: object, own: Collection[str]) -> bool:
    """Whether a property has built this object from the error's state, as for a driver's `diag`."""
    return name not in own and type(value).__module__ != "builtins"


def _attribute(holder: object, name: str) -> object:
    try:
        return getattr(holder, name)
    except Exception:
        return None
