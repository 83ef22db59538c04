"""The reasons for which an attempt stops."""

from .._errors import OncegateError
from .._recovery import log

_warned: set[str] = set()


class JournalError(OncegateError):
    """The journal refused a step or a change. A handler should let this propagate."""


class SupersededError(JournalError):
    """A later attempt holds the journal, or an operator has closed it."""


class BlockedError(JournalError):
    """Going on could repeat an effect, so an operator must resolve the request."""

    _reason: str | None = None

    def __init__(self, message: str, step: str | None = None) -> None:
        super().__init__(f"step {step!r} {message}" if step else message)
        self.step = step
        """The step to resolve, or None if the attempt could not begin."""


class UnrecordableError(BlockedError, TypeError, ValueError):
    """A step's result has no stored form."""

    _reason = "unrecordable"


class MigrationError(JournalError):
    """The table lacks a column that the step needs."""


def blocked(reason: str, message: str, step: str | None = None) -> BlockedError:
    """`reason` is the word for the attempt's report."""
    error = BlockedError(message, step)
    error._reason = reason
    return error


def warn_once(step: str, mistake: str) -> None:
    if mistake not in _warned:
        _warned.add(mistake)
        log.warning("step %r %s", step, mistake)
