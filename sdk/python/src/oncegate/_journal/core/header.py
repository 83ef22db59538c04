"""The request header, and the provider keys that are derived from it."""

import re
from dataclasses import dataclass
from typing import Self

from ..._keys import derived_key
from . import verify as _verify
from .errors import JournalError

# These characters need no escape in a header's string.
NAME = re.compile(r"[!#-\[\]-~]{1,128}")
_STRING = re.compile(f'"({NAME.pattern})"')
_INTEGER = re.compile("([0-9]{1,15})")
_DATABASE = re.compile('"([A-Za-z0-9-]{0,128})"')
_NAMES = re.compile(r'"([ !#-\[\]-~]*)"')
_BOOLEAN = re.compile(r"\?([01])")
_PARAMETER = re.compile(r'; *([a-z*][a-z0-9_.*-]*)(?:=("(?:[^"\\]|\\.)*"|[^;,"\s]+))?')
_ITEM = re.compile(f"{_STRING.pattern}((?:{_PARAMETER.pattern})*)")
_FLAGS = ("restored", "released", "required", "continued", "lost", "stores", "movable")
_IGNORABLE = ('"began"', '"released"', '"finished"')
ORDINARY_ENTRIES = ("always", "ordinary")
PREFIXED_ENTRIES = ("existing", "known")
_DEFAULTS = dict.fromkeys(_FLAGS, "?0") | {"finished": "0", "database": '""', "open": '""'}


@dataclass(frozen=True)
class Decision:
    action: str
    step: str
    start: str
    result: str
    """JSON text in Base64url."""


@dataclass(frozen=True)
class Header:
    key: str
    since: int
    digest: str
    retention_ms: int
    provider_ms: int
    restored: int
    released: bool
    report: bool
    required: bool
    database: str
    entry: str | None
    """How a request with a required journal may enter. A grant may omit it."""
    movable: bool
    continued: bool
    lost: bool
    started: tuple[str, ...] | None
    """The only steps that may have started in the former database, if reports have shown them."""
    stores: bool
    began: int | None
    open: tuple[str, ...]
    finished: int
    decision: Decision | None
    verify: bool
    interrupt: str | None
    at: str | None

    @classmethod
    def parse(cls, value: str) -> Self:
        header = cls._read(value)
        if header.entry not in (None, *ORDINARY_ENTRIES, *PREFIXED_ENTRIES):
            raise JournalError("the Idempotency-Journal header has no valid 'entry'")
        return header

    @classmethod
    def peek(cls, value: str | None) -> Self | None:
        """Return the header, even with an unknown `entry`, unless it is absent or malformed."""
        try:
            return None if value is None else cls._read(value)
        except JournalError:
            return None

    @classmethod
    def _read(cls, value: str) -> Self:
        if not (item := _ITEM.fullmatch(value.strip(" \t"))):
            raise JournalError("the Idempotency-Journal header is malformed")
        given = {name: text or "?1" for name, text in _PARAMETER.findall(item[2])}
        if given.get("ignore") in _IGNORABLE:
            given.pop(given["ignore"].strip('"'), None)
        parameters = _DEFAULTS | given

        def read(name: str, syntax: re.Pattern[str]) -> str:
            if not (found := syntax.fullmatch(parameters.get(name, ""))):
                raise JournalError(f"the Idempotency-Journal header has no valid {name!r}")
            return found[1]

        decision = None
        if action := parameters.get("decision"):
            result = parameters.get("result", "").strip('"')
            decision = Decision(action, read("step", _STRING), read("start", _STRING), result)
        verify = _verify.IS_ENABLED and parameters.get("verify") == "?1"
        interrupt = parameters.get("interrupt") if verify else None
        required = read("required", _BOOLEAN) == "1"
        return cls(
            key=item[1],
            since=int(read("since", _INTEGER)),
            digest=read("digest", _STRING),
            retention_ms=1000 * int(read("retention", _INTEGER)),
            provider_ms=1000 * int(read("remembered" if decision else "provider", _INTEGER)),
            restored=int(read("restored", _BOOLEAN)),
            released=read("released", _BOOLEAN) == "1",
            report=parameters.get("report") == "?1",
            required=required,
            database=read("database", _DATABASE),
            entry=parameters.get("entry") if required else None,
            movable=read("movable", _BOOLEAN) == "1",
            continued=read("continued", _BOOLEAN) == "1",
            lost=read("lost", _BOOLEAN) == "1",
            started=tuple(read("started", _NAMES).split()) if "started" in parameters else None,
            stores=read("stores", _BOOLEAN) == "1",
            began=int(read("began", _INTEGER)) if "began" in parameters else None,
            open=tuple(read("open", _NAMES).split()),
            finished=int(read("finished", _INTEGER)),
            decision=decision,
            verify=verify,
            interrupt=interrupt,
            at=interrupt and read("at", _STRING),
        )

    def parameters(self) -> dict[str, object]:
        return vars(self) | {"expires_at": self.since + self.retention_ms}


def provider_key(journal_key: str, began: int, step: str) -> str:
    return derived_key(journal_key, began, step)
