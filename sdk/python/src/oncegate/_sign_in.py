"""Recognizes a redirect to a sign-in page by the usual addresses."""

import re

import httpx

_SIGN_IN_PATH = r"/((log|sign)[-_]?(in|on)|sso|sessions?/new)(\.\w+)?/?$"
# The requests whose outcome is often the sign-in page.
_ACCOUNT_PATHS = (
    _SIGN_IN_PATH,
    r"/((log|sign)[-_]?(out|off|up)|register|registration|passwords?)(\.\w+)?/?$",
    r"(set|forgot)[-_/]?password|passwords?[-_/]?reset",
    r"^/sessions?/?$",
)


def looks_like_sign_in(request: httpx.URL, targets: list[httpx.URL]) -> bool:
    """oncegate also stores the redirect with which an API answers an expired session."""
    if any(_matches(pattern, request) for pattern in _ACCOUNT_PATHS):
        return False
    # A sign-in page may redirect further, as to an identity provider.
    return any(_matches(_SIGN_IN_PATH, target) for target in targets)


def _matches(pattern: str, url: httpx.URL) -> bool:
    return bool(re.search(pattern, url.path.partition(";")[0], re.IGNORECASE))
