"""Decides whether a wrapper serves a request, and whether it vouches for the journal."""

from collections.abc import Iterable
from typing import NamedTuple

from ..._recovery import log
from .header import PREFIXED_ENTRIES
from .routes import Routes, has_prefix, without_prefix
from .slot import HEADER, Slot

_EXPLANATIONS = {
    "route": 'journal = "required" needs this route in the routes of JournalMiddleware',
    "header": "a path under /.oncegate needs the gateway's Idempotency-Journal header",
    "prefix": "a proxy has removed the /.oncegate prefix from a request with a required journal",
}


class Refusal(NamedTuple):
    status: int
    headers: list[tuple[str, str]]
    body: bytes


class Admission:
    def __init__(self, routes: Iterable[str] | None) -> None:
        self._routes = None if routes is None else Routes(routes)
        self._logged: set[str] = set()

    def applies_to(self, slot: Slot) -> bool:
        """Whether `admit` has anything to decide. An outer wrapper may have done so."""
        return not slot.is_required and bool(self._routes or slot.entry)

    def admit(self, slot: Slot, method: str, path: str, root: str) -> bool | Refusal:
        """Return whether the request has the prefix, which the caller must then remove."""
        is_prefixed = has_prefix(path, root)
        if not (is_prefixed or slot.is_pinned):
            return False
        ordinary = without_prefix(path) if is_prefixed else path
        is_listed = bool(self._routes and self._routes.include(method, ordinary, root))

        if reason := self._objection(slot, is_prefixed, is_listed):
            return self._refuse(reason)

        is_vouched_for = slot.entry == "always" or (slot.entry == "ordinary" and is_listed)
        slot.is_required = is_prefixed or is_vouched_for or slot.is_admitted_outside
        return is_prefixed

    def _objection(self, slot: Slot, is_prefixed: bool, is_listed: bool) -> str | None:
        needs_prefix = slot.entry in PREFIXED_ENTRIES
        if not is_prefixed:
            is_stripped = (needs_prefix or not slot.entry) and not slot.is_admitted_outside
            return "prefix" if is_stripped and self._routes else None
        if not needs_prefix:
            return "header"
        return None if is_listed else "route"

    def _refuse(self, reason: str) -> Refusal:
        if reason not in self._logged:
            self._logged.add(reason)
            log.error("refusing requests: %s", _EXPLANATIONS[reason])
        headers = [("content-type", "text/plain"), (HEADER, f'refused; reason="{reason}"')]
        return Refusal(404, headers, _EXPLANATIONS[reason].encode())
