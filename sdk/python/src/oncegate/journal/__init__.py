"""Records a handler's steps in the application's database, so that a retry resumes them."""

from ._admin import Entry, Step
from ._ambient import current_attempt
from ._api import AsyncAttempt, AsyncJournal, Attempt, Journal
from ._connection import Adapter
from ._errors import BlockedError, JournalError, SupersededError
from ._schema import schema

__all__ = [
    "Adapter",
    "AsyncAttempt",
    "AsyncJournal",
    "Attempt",
    "BlockedError",
    "Entry",
    "Journal",
    "JournalError",
    "Step",
    "SupersededError",
    "current_attempt",
    "schema",
]
