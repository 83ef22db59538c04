"""The timeouts of sdk/docs/contract.md, after which a call may still have taken effect."""

import re
from contextlib import suppress

from ..._errors import is_final_class
from ..core.host import Answer

HTTP_CLIENTS = frozenset({"httpx", "httpcore", "requests", "urllib3", "aiohttp", "http", "urllib"})
_NAME = re.compile("(Timeout|TimedOut|DeadlineExceeded)(Error|Exception)?$")
_RPC_LIBRARIES = frozenset({"grpc", "grpclib", "connectrpc", "google"})
# Each library keeps the status in another member. That of grpcio is a method.
_RPC_MEMBERS = ("code", "status", "grpc_status_code")
_RPC_STATUSES = ("DEADLINE_EXCEEDED", "CANCELLED", "CANCELED")


def timed_out(error: BaseException | type) -> Answer:
    kind = error if isinstance(error, type) else type(error)
    if _is_standard_timeout(kind):
        return Answer.YES
    if isinstance(error, BaseException) and _has_missed_deadline(error):
        return Answer.YES
    if is_final_class(kind):  # The application has declared its outcome.
        return Answer.NO

    # An application may give such a name to an error of its own, too.
    is_named = any(_NAME.search(base.__name__) for base in kind.__mro__)
    return Answer.UNKNOWN if is_named else Answer.NO


def _is_standard_timeout(kind: type) -> bool:
    """Whether the class is a timeout of the language or of an HTTP client."""
    is_named = "Timeout" in kind.__name__ and bool(_libraries(kind) & HTTP_CLIENTS)
    return is_named or issubclass(kind, TimeoutError)


def _has_missed_deadline(error: BaseException) -> bool:
    if not _libraries(type(error)) & _RPC_LIBRARIES:
        return False
    for name in _RPC_MEMBERS:
        with suppress(Exception):  # This library has no such member.
            member = getattr(error, name)
            if (member() if callable(member) else member).name in _RPC_STATUSES:
                return True
    return False


def _libraries(kind: type) -> set[str]:
    return {base.__module__.partition(".")[0] for base in kind.__mro__}
