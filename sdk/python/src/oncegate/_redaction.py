"""Keeps credentials out of the stored copy of an error."""

import base64
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from ._errors import JsonObject, is_final_error
from ._recovery import log

# Every client has this rule.
_CREDENTIAL = re.compile(
    "secret|passw|passphrase|credential|cookie|(api|private|access|signing)key"
    "|(token|header)s?$|^auth$|authorization$"
)
_REQUEST = re.compile("(raw|http)?request(body|data|info|options)?")
# No client stores these names, whatever the error and the policy.
_LISTED = re.compile(
    "(http)?x?(password|secret|(set)?cookie|(proxy)?authorization"
    "|(api|private)key|(access|auth|refresh)token)"
)
# Without a required journal, the application's own errors lose only those and these fields.
_CERTAIN = re.compile(
    r"_*((raw|http)?_?request([_-]?(body|data|headers|info|options))?|.*api[_-]?key"
    r"|auth(orization)?|(set-)?cookies?|(access|auth|api)_?token|secret(_?key)?)",
    re.IGNORECASE,
)
# The errors of these libraries carry the requests and credentials of their clients.
_CLIENTS = frozenset(
    {"Adyen", "aiohttp", "botocore", "grpc", "httpcore", "httpx", "requests", "stripe", "urllib3"}
)
# These attributes of a library's errors hold a response's body, which 3-D Secure needs whole.
_BODIES = {
    "stripe": {"json_body", "http_body", "error"},
    "Adyen": {"message", "raw_response"},
    "starlette": {"detail"},
    "rest_framework": {"detail"},
}
# Replacing a shorter value would garble unrelated text.
_MIN_SECRET = 6
# The names come from data, so their number needs a limit.
_MAX_LOGGED = 1000
_logged: set[tuple[type, str]] = set()


def _letters(name: str) -> str:
    return re.sub("[^a-z0-9]", "", name.lower())


def _is_listed(name: str) -> bool:
    """Python puts the name of its class before an attribute such as `__password`."""
    spellings = name, name.rpartition("__")[2]
    return any(_LISTED.fullmatch(_letters(spelling)) for spelling in spellings)


def _texts(form: object) -> Iterator[str]:
    """The strings in a JSON form. Base64 may stand for bytes, such as those of a raw header."""
    if isinstance(form, list):
        for item in form:
            yield from _texts(item)
    elif isinstance(form, str):
        yield form
        with suppress(ValueError):
            yield base64.b64decode(form, validate=True).decode()


def _listed_name(form: str) -> str | None:
    return next(filter(_is_listed, _texts(form)), None)


def is_private(name: str) -> bool:
    letters = _letters(name)
    return bool(_CREDENTIAL.search(letters) or _REQUEST.fullmatch(letters))


class Redaction:
    """Copies the parts of one error. Its attributes come first, since they name the secrets."""

    def __init__(
        self,
        error: BaseException,
        to_json: Callable[[object], Any],
        is_required: bool,
        tag: str | None = None,
        is_stored: bool = True,
    ) -> None:
        """An object with the member `tag` is a response or an error that is already redacted.

        A copy that is not stored is for the attempt that raised the error.
        """
        self._error = error
        self._to_json = to_json
        self._tag = tag
        self._libraries = {kind.__module__.partition(".")[0] for kind in type(error).__mro__}
        self._is_own = type(error).__module__.partition(".")[0] not in _CLIENTS
        self._is_wide = is_required or not self._is_own
        self._is_stored = is_stored
        self._dropped: list[object] = []

    def attributes(self, given: Mapping[str, object]) -> JsonObject:
        """A dropped attribute becomes empty, so that code which reads it still runs."""
        spared = {name for library in self._libraries for name in _BODIES.get(library, ())}
        if is_final_error(self._error):
            spared.add("data")

        copies: JsonObject = {}
        for name, value in given.items():
            is_for_response = name == "headers" and "starlette" in self._libraries
            if name.startswith("__"):
                continue
            if name in spared:
                copies[name] = self._to_json(value)
            elif is_for_response and isinstance(value, Mapping):
                # A response cannot have a header without a value.
                headers = self._search(self._to_json(value)) or {}
                copies[name] = {key: text for key, text in headers.items() if text is not None}
            elif (name == "headers" or self._is_private(name)) and not is_for_response:
                self._drop(name, value)
                copies[name] = {} if name == "headers" and value is not None else None
            else:
                copies[name] = self._search(self._to_json(value))
        return {name: copy if name in spared else self.text(copy) for name, copy in copies.items()}

    def arguments(self) -> list[Any]:
        dropped = {id(value) for value in self._dropped}
        kept = [None if id(value) in dropped else value for value in self._error.args]
        return [self.text(copy) for copy in self._search([self._to_json(value) for value in kept])]

    def message(self, message: str, arguments: list[Any]) -> str:
        """Python's own message quotes every argument, however short it is."""
        with suppress(Exception):  # An argument may be unprintable.
            is_default = message == BaseException.__str__(self._error)
            if is_default and arguments != [self._to_json(value) for value in self._error.args]:
                message = "[redacted]" if arguments == [None] else str(Exception(*arguments))
        return str(self.text(message))

    def text(self, value: Any) -> Any:
        """An error's message often quotes its attributes."""
        for secret in self._dropped if isinstance(value, str) else ():
            if isinstance(secret, str) and len(secret) >= _MIN_SECRET:
                value = value.replace(secret, "[redacted]")
            if isinstance(secret, str | bytes) and secret:
                value = value.replace(repr(secret), "'[redacted]'")
        return value

    def _is_private(self, name: str) -> bool:
        if self._is_wide:
            return is_private(name)
        return self._is_stored if _is_listed(name) else bool(_CERTAIN.fullmatch(name))

    def _search_item(self, item: Any) -> Any:
        """Headers are often a list of pairs."""
        match item:
            case [str(first), value] if (name := _listed_name(first)) and self._is_private(name):
                self._drop(name, value)
                return [first, None]
        return self._search(item)

    def _search(self, value: Any) -> Any:
        if isinstance(value, list):
            return [self._search_item(item) for item in value]
        if not isinstance(value, dict) or self._tag in value:
            return value
        private = set(filter(self._is_private, value))
        for name in private:
            self._drop(name, value[name])
        return {name: None if name in private else self._search(value[name]) for name in value}

    def _drop(self, name: str, value: object) -> None:
        self._dropped.append(value)
        # The message may quote a credential that is only a part of this value.
        if _is_listed(name):
            self._dropped.extend(_texts(self._to_json(value)))
        elif name == "headers":
            self._search(self._to_json(value))

        kind = type(self._error)
        is_new = (kind, name) not in _logged and len(_logged) < _MAX_LOGGED
        if self._is_own and value is not None and is_new:
            _logged.add((kind, name))
            log.warning(
                "the stored copy of a %s lacks its field %r, which may be a credential; "
                "if you need it, raise oncegate.FinalError with it in data, which is stored whole",
                kind.__name__,
                name,
            )
