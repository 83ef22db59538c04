"""Reads a request's path from an ASGI scope or a WSGI environment, and removes its prefix."""

from collections.abc import Mapping, MutableMapping
from typing import Any
from urllib.parse import quote, unquote

from ._routes import PREFIX, without_prefix

# WSGI has no standard key for the path as it was sent.
_RAW_KEYS = ("RAW_URI", "REQUEST_URI")
_PATH_KEYS = ("PATH_INFO", "SCRIPT_URL", "SCRIPT_URI", "REDIRECT_URL", *_RAW_KEYS)


def of_scope(scope: Mapping[str, Any]) -> tuple[str, str]:
    """Return the whole path and the root path."""
    raw = (scope.get("raw_path") or b"").decode("latin-1")
    return _as_sent(scope["path"], raw, "utf-8"), quote(scope.get("root_path", ""))


def of_environ(environ: Mapping[str, Any], encoding: str = "latin-1") -> tuple[str, str]:
    root = environ.get("SCRIPT_NAME", "").rstrip("/")
    raw = next(filter(None, map(environ.get, _RAW_KEYS)), "")
    path = _as_sent(root + environ.get("PATH_INFO", ""), raw, encoding)
    return path, quote(root, encoding=encoding, errors="replace")


def strip_scope(scope: MutableMapping[str, Any]) -> None:
    scope["path"] = without_prefix(scope["path"])
    if raw := scope.get("raw_path"):
        scope["raw_path"] = raw.replace(PREFIX.encode(), b"", 1)


def strip_environ(environ: MutableMapping[str, Any]) -> None:
    for key in _PATH_KEYS:
        if key in environ:
            environ[key] = without_prefix(environ[key])


def _as_sent(routed: str, raw: str, encoding: str) -> str:
    """The raw path tells `%2F` from a slash, but counts only if it is the one that gets routed."""
    raw = raw.partition("?")[0]
    if unquote(raw, encoding) == routed:
        return raw
    return quote(routed, encoding=encoding, errors="replace")
