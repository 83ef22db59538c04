"""Records a handler's steps in the application's database, so that a retry resumes them."""

from .._journal.core.admin import Entry, Step
from .._journal.core.errors import BlockedError, JournalError, SupersededError
from .._journal.core.schema import schema
from .._journal.hosts.adapter import Adapter
from ._ambient import current_attempt
from ._api import AsyncAttempt, AsyncJournal, Attempt, Journal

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
