"""When the caller of a protected API sends its request again, and what it knows of the outcome."""

import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from email.utils import parsedate_to_datetime
from typing import Literal, NamedTuple

import httpx

from ._errors import OncegateError
from ._sign_in import looks_like_sign_in

IsSignIn = Callable[[httpx.Response], bool]

_UNSENT = (
    httpx.ConnectError,
    httpx.ConnectTimeout,
    httpx.PoolTimeout,
    httpx.ProxyError,
    httpx.UnsupportedProtocol,
)
_UNRESOLVED_MAX = 10_000

# The latest keys with an unknown outcome, which a refusal of a later call does not change.
_unresolved: dict[str, None] = {}
_unresolved_lock = threading.Lock()


# Not an httpx error, because code that retries those would make a new key.
class OutcomeUnknownError(OncegateError):
    """The request may have executed, or may still do so. Send it again only with the same `key`."""

    key: str
    last_response: httpx.Response | None = None
    """It does not describe the earlier attempts."""


class Verdict(NamedTuple):
    """What one attempt shows. A refusal says nothing about the other attempts."""

    kind: Literal["outcome", "redirect", "refusal", "unknown"]
    is_retryable: bool = False


class Call:
    """The attempts of one request, including those after a redirect."""

    def __init__(
        self, key: str, is_own_key: bool, seconds: float, is_sign_in: IsSignIn | None
    ) -> None:
        self.key, self._is_own_key = key, is_own_key
        self._is_sign_in = is_sign_in
        self._redirected: list[httpx.Request] = []
        """The requests that were answered with a redirect, starting with the caller's own."""
        self.verdict = Verdict("refusal")
        self._deadline = time.monotonic() + seconds
        self._backoff = 0.1
        self._may_have_run = False
        self._is_diverted = False
        """Whether the request got a redirect that is not its outcome, as to a sign-in page."""
        self._response: httpx.Response | None = None
        self._advice = f"the request may have executed; send it again only with the key {key}"

    def seconds_left(self) -> float:
        return self._deadline - time.monotonic()

    def pause_after(self, result: httpx.Response | Exception) -> float | None:
        """Return the seconds until the next attempt, or None if this was the last."""
        self._backoff = min(2 * self._backoff, 5)
        pause = self._backoff * random.uniform(0.5, 1)
        if isinstance(result, Exception):
            self.verdict = _classify_error(result)
        else:
            self.verdict, self._response = _classify(result), result
            if result.request.method in ("POST", "PATCH"):
                self._is_diverted = _is_diversion(result)
            if self.verdict.kind == "redirect":
                self._redirected.append(result.request)
            elif self.verdict.kind == "outcome" and self._redirected and self._is_other(result):
                self.verdict = Verdict("unknown")
            pause = max(pause, _retry_after(result))
            # A handler sends these after its work, so the next request's refusal proves nothing.
            self._may_have_run |= result.status_code in (301, 302, 303)
        self._may_have_run |= self.verdict.kind == "unknown" or self.key in _unresolved
        return pause if self.verdict.is_retryable and pause < self.seconds_left() else None

    def conclude(self, last: httpx.Response | Exception) -> httpx.Response:
        # Another process may have sent the caller's own key.
        may_have_run = self._may_have_run or (self._is_own_key and self.verdict.is_retryable)
        if self.verdict.kind == "outcome":
            with _unresolved_lock:
                _unresolved.pop(self.key, None)
        elif may_have_run and self.verdict.kind == "redirect":
            self._remember()
        elif may_have_run:
            self._remember()
            raise self._unknown() from (last if isinstance(last, Exception) else None)
        if isinstance(last, Exception):
            raise last
        return last

    def interrupted(self, error: BaseException) -> None:
        """A cancellation must keep its type, so it gets the key as a note."""
        self._remember()
        error.add_note(self._advice)

    def _is_other(self, page: httpx.Response) -> bool:
        """Whether the page at the end of the redirects is not the request's outcome."""
        if self._is_sign_in is None:
            return self._is_diverted or looks_like_sign_in([*self._redirected, page.request])
        try:
            return self._is_sign_in(page)
        except Exception as error:  # Any other type would say that nothing has run.
            raise self._unknown() from error

    def _unknown(self) -> OutcomeUnknownError:
        error = OutcomeUnknownError(self._advice)
        error.key, error.last_response = self.key, self._response
        if self._response is not None:
            error.retry_after = _retry_after(self._response) or None
            error.code = _problem(self._response)[0] or None
            with suppress(httpx.DecodingError):
                self._response.read()
        return error

    def _remember(self) -> None:
        with _unresolved_lock:
            _unresolved[self.key] = None
            if len(_unresolved) > _UNRESOLVED_MAX:
                del _unresolved[next(iter(_unresolved))]


def _problem(response: httpx.Response) -> list[str]:
    return [it.strip() for it in response.headers.get("idempotency-problem", "").split(";")]


def _is_stored(response: httpx.Response) -> bool:
    return "idempotent-replayed" in response.headers or "idempotency-expires" in response.headers


def _is_diversion(response: httpx.Response) -> bool:
    # With a natural key, oncegate ignores the header, and may not mark a handler's redirect.
    is_ignored = response.headers.get("idempotency-status") == "ignored"
    return response.has_redirect_location and not (_is_stored(response) or is_ignored)


def _classify(response: httpx.Response) -> Verdict:
    status, headers, problem = response.status_code, response.headers, _problem(response)
    if "executed=yes" in problem:
        return Verdict("outcome")
    if problem[0]:
        is_refused, is_retryable = "executed=no" in problem, "retryable=?1" in problem
    elif response.has_redirect_location:
        return Verdict("redirect")
    elif status < 400 or _is_stored(response):
        return Verdict("outcome")
    else:
        is_refused = status < 500 and status != 408
        is_transient = status > 501 or status in (408, 425, 429)
        is_retryable = is_transient and headers.get("idempotency-status") != "ignored"
    return Verdict("refusal" if is_refused else "unknown", is_retryable)


def _classify_error(error: Exception) -> Verdict:
    is_lasting = isinstance(error, httpx.UnsupportedProtocol | httpx.LocalProtocolError)
    is_lasting |= "CERTIFICATE_VERIFY_FAILED" in str(error)
    return Verdict("refusal" if isinstance(error, _UNSENT) else "unknown", not is_lasting)


def _retry_after(response: httpx.Response) -> float:
    value: str = response.headers.get("retry-after", "")
    try:
        if value.isdigit():
            return float(value)
        return max(parsedate_to_datetime(value).timestamp() - time.time(), 0)
    except (ValueError, OverflowError):
        return 0
