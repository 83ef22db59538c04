"""Describes an attempt's steps for operators, within the size of a header."""

import base64
import json
from contextlib import suppress

from ..._errors import JsonObject
from .admin import Kind, Step
from .errors import BlockedError
from .store import Store

_MAX_BYTES, _MAX_VERIFY_BYTES = 1500, 12_000
_MAX_CHARACTERS = {"error": 64, "message": 200, "result": 200}
_DETAILS = ("result", "message")
_KINDS = {"keyed_call": "call", "read": "transaction", "failed": None}


class Report:
    def __init__(self, has_details: bool) -> None:
        self.reached: dict[str, Kind] = {}
        self.errors: dict[str, BaseException] = {}
        self.handler_error: BaseException | None = None
        self.warnings: set[str] = set()
        self.timeouts_by_name: set[str] = set()
        """The steps whose error would be final but for its name."""
        self._hidden = () if has_details else _DETAILS

    def encode(self, store: Store, failure: BaseException | None, step: str | None) -> str:
        """Return the value of the marker's parameter `report`."""
        report = _describe(failure) | {"step": step, "decision": store.verdict}
        if isinstance(failure, BlockedError):
            report |= {"step": failure.step, "reason": failure._reason}
        elif step in self.timeouts_by_name:
            report["reason"] = "timeout_name"
        if store.header.verify:
            report |= {"verify": True, "interrupted": store.interruption.has_happened or None}
            report["warnings"] = sorted(self.warnings) or None
        if store.has_begun:
            report["began"] = store.entry.began
            rows = store.rows.copy()
            names = dict.fromkeys([*store.loaded, *self.reached])
            report["steps"] = [self._step(name, rows.get(name)) for name in names]
            report["finished"] = sum(it.result is not None for it in rows.values())
        text = _fit(self._shown(report), _MAX_VERIFY_BYTES if store.header.verify else _MAX_BYTES)
        return base64.urlsafe_b64encode(text).decode().rstrip("=")

    def _step(self, name: str, row: Step | None) -> JsonObject:
        kind = row.kind if row else self.reached[name]
        step = {"name": name, "kind": _KINDS.get(kind, kind), "key": row and row.provider_key}
        step |= _describe(self.errors.get(name))
        if not row:
            step["state"] = "pending"
        elif row.result is not None:
            step |= {"state": "finished", "result": row.result}
        elif row.error:
            step["state"] = "failed"
            with suppress(ValueError, TypeError, KeyError):  # The row was edited by hand.
                final = json.loads(row.error)
                step |= {"error": str(final["type"]), "message": str(final["message"])}
        else:
            step |= {"state": "open", "start": row.started_by}
        return self._shown(step)

    def _shown(self, members: JsonObject) -> JsonObject:
        return {
            name: value[: _MAX_CHARACTERS[name]] if name in _MAX_CHARACTERS else value
            for name, value in members.items()
            if value is not None and name not in self._hidden
        }


def _describe(error: BaseException | None) -> JsonObject:
    members: JsonObject = {}
    if error is not None and not isinstance(error, BlockedError):
        members["error"] = type(error).__name__
        with suppress(Exception):
            members["message"] = str(error)
    return members


def _fit(report: JsonObject, limit: int) -> bytes:
    steps: list[JsonObject] = report.get("steps", [])
    for detail in _DETAILS:
        if len(_text(report)) > limit:
            for members in (report, *steps):
                members.pop(detail, None)
    if len(text := _text(report)) <= limit:
        return text
    size, omitted = len(_text(report | {"omitted": len(steps)})), set()
    for step in sorted(reversed(steps), key=lambda it: it["state"] == "open"):
        if size > limit and step["name"] != report.get("step"):
            size -= len(_text(step)) + 1
            omitted.add(step["name"])
    kept = [it for it in steps if it["name"] not in omitted]
    return _text(report | {"steps": kept, "omitted": len(omitted)})


def _text(members: JsonObject) -> bytes:
    return json.dumps(members, ensure_ascii=False, separators=(",", ":")).encode(errors="replace")
