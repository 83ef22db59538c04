"""Decides which errors of a step are final, and gives them their stored form."""

import inspect
from collections.abc import Callable
from contextlib import suppress

from ..._errors import is_final_error, is_nothing_sent, meaning_of
from ..._failures import ExceptionTypes, as_final, classes_of, is_consumed, stored_form
from ..._recovery import log
from .errors import JournalError
from .host import Host
from .values import to_text

FinalOn = ExceptionTypes | Callable[[Exception], object]

_MAX_TEXT = 65_535
_MAX_MESSAGE = 2000


class Rule:
    def __init__(self, final_on: FinalOn) -> None:
        self.predicate: Callable[[Exception], object] | None = None
        self.classes: tuple[type[Exception], ...] = ()
        if inspect.iscoroutinefunction(final_on):
            raise TypeError("final_on takes exception classes or a function that is not async")
        if isinstance(final_on, type) or not callable(final_on):
            self.classes = tuple(classes_of(final_on))
        else:
            self.predicate = final_on
        self.is_given = bool(self.classes or self.predicate)

    def covers(self, error: Exception) -> bool:
        if is_nothing_sent(error) or isinstance(error, JournalError):
            return False
        if meaning_of(type(error)) == "unknown":
            return False
        if is_final_error(error) and not is_consumed(error):
            return True
        if not self.predicate:
            return isinstance(error, self.classes)
        try:
            verdict = self.predicate(error)
            return bool(verdict) and not inspect.isawaitable(verdict)
        except Exception as fault:
            names = type(fault).__name__, type(error).__name__
            log.warning("final_on raised %s, so the step's %s is not final", *names)
            return False


def encode_final(error: Exception, host: Host) -> str:
    """Return the stored form. It has no `data` if that cannot be encoded, or is too large."""
    stored = stored_form(as_final(error), _MAX_MESSAGE)
    stored["type"] = stored["type"][:_MAX_MESSAGE]
    with suppress(Exception):
        if len(text := to_text(stored, host)) <= _MAX_TEXT:
            return text
    return to_text(stored | {"data": None}, host)
