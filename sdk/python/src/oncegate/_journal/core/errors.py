"""The reasons for which an attempt stops."""

from ..._errors import OncegateError, SerializationError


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


class UnrecordableError(BlockedError, SerializationError):
    """A step's result has no stored form."""

    _reason = "unrecordable"


class MigrationError(JournalError):
    """The database lacks a table or a column that the statement needs."""


class TemporaryResultError(JournalError):
    """A call has returned a response that does not say whether it took effect."""


class MisdirectedError(JournalError):
    """The request's journal is not here. This is routine: the gateway learns from the marker."""

    marker: str


class WrongDatabaseError(MisdirectedError):
    """The request is pinned to another database."""

    def __init__(self, identity: str, has_journal: bool) -> None:
        super().__init__("the request's journal belongs in another database")
        flag = "; has-journal" if has_journal else ""
        self.marker = f'wrong-database; database="{identity}"{flag}'


class MissingJournalError(MisdirectedError):
    """The attempt may only continue a journal, and the pinned database has none."""

    def __init__(self, pin: str) -> None:
        super().__init__("the request has no journal to continue")
        self.marker = f'missing; database="{pin}"'


def blocked(reason: str, message: str, step: str | None = None) -> BlockedError:
    """`reason` is the word for the attempt's report."""
    error = BlockedError(message, step)
    error._reason = reason
    return error
