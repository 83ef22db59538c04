"""The questions that the core asks of frameworks, drivers and other libraries.

A host that cannot tell answers UNKNOWN, and one place in the core decides what that means:

    Question    Asked of    UNKNOWN means                                     Decided in
    owns        Host        `current_attempt` raises                          ambient.py
    wrote       Writes      the call has written                              call.py
    timed_out   Host        a timeout, unless the step's rule names the class temporary.py
    failed      Response    the attempt ends as after a 500                   finish.py
"""

from collections.abc import Collection
from enum import Enum
from typing import TYPE_CHECKING, Any, Literal, Protocol

from ..._errors import JsonObject

if TYPE_CHECKING:
    from .scope import Scope
    from .slot import Slot

Headers = Collection[tuple[str, str]]
State = Literal["open", "committed", "lost"]


class Answer(Enum):
    YES = "yes"
    NO = "no"
    UNKNOWN = "unknown"


class Host(Protocol):
    """What is known about the runtime, and about the objects of other libraries."""

    def owns(self, context: "Slot | Scope | None") -> Answer:
        """Is the running code working for the request or step of this context?

        NO says that it works for no request with a journal at all.
        """

    def timed_out(self, error: BaseException | type) -> Answer:
        """Did this error time out? Given a class, answer for all of its errors."""

    def is_refusal(self, error: Exception) -> bool:
        """Whether the database has refused a statement, so that repeating it cannot help."""

    def status_of(self, result: object) -> int | None:
        """Return the status, if this is a response of an HTTP client."""

    def flatten(self, value: object) -> object:
        """Return a library's object as fields with a tag, and any other value as it is."""

    def revive(self, tag: object, fields: JsonObject) -> object:
        """Undo `flatten`."""


class Writes(Protocol):
    """Watches the calls inside one transaction. Its connection provides it."""

    async def mark(self, call: "Scope") -> Any:
        """Return what `wrote` needs to know about the time before the call's work."""

    async def wrote(self, since: Any, may_query: bool) -> Answer:
        """Did the work write in the transaction? Send a statement only with `may_query`."""


class Response(Protocol):
    """How a handler has ended, as its server or worker has seen it."""

    @property
    def status(self) -> int: ...

    @property
    def headers(self) -> Headers: ...

    def failed(self) -> Answer:
        """Did the handler fail, whatever the status says?"""


class Change(Protocol):
    """What a step does outside its transaction: a write in another one, or a commit hook."""

    @property
    def state(self) -> State: ...
