"""Recognizes a redirect to a sign-in page by the usual addresses, as fetch.ts does."""

import re
from itertools import pairwise

import httpx

_SIGN_IN_PATH = r"/((wp-)?(log|sign)[-_]?(in|on)|sso|sessions?/new)(\.\w+)?/?$"
# These also match the steps of a flow, such as /signin/github, and apply even after an ID.
_SIGN_IN_WORD = r"(/|_|external|/do)(log[-_]?(in|on)|sign[-_]?in)(_check|\.\w+|/[^/]+)?/?$"
_SIGN_OUT_WORD = r"[/_](log[-_]?(out|off)|sign[-_]?out)([-_/]all|\.\w+|/saml2/slo)?/?$"
_OAUTH_PATH = r"/(oauth2?((/\w+)?/v[\d.]+)?/(authorize|start)|openid-connect/auth)/?$"
# Where Auth0, Spring Security and CAS begin a sign-in. It may be silent, and end at a receipt.
_PROVIDER_PATH = r"(^/authorize|/oauth2/authorization/[^/]+|/cas/login)/?$"
# The requests whose outcome is often the sign-in page, unless an ID comes first.
_ACCOUNT_PATHS = (
    _SIGN_IN_PATH,
    _OAUTH_PATH,
    r"/(sign[-_]?(off|up)|register|registration|passwords?)(\.\w+)?/?$",
    r"/(sign[-_]?up|register)/(complete|confirm|email)/?$",
    r"/(auth/(auth0|\w+_oauth2?)|users/auth/\w+|j_security_check)/?$",
    r"^(/api)?/auth/callback/[^/]+/?$",
    r"/oauth2/authorization/[^/]+/?$",
    r"/(auth/(reset|verify)|(verify|confirm)[-_]?email)/?$",
    r"^(/users|(/api)?(/v\d+)?/sessions?)/?$",
)
_ID_SEGMENT = r"/(?!v[\d.]+/|o?auth\d/|b2[bc]/)[^/\d]*\d[^/]*/"
_RESET_PATH = r"(set|forgot|/change)[-_/]?password|passwords?[-_/]?reset"


def looks_like_sign_in(chain: list[httpx.Request]) -> bool:
    """oncegate also stores the redirect with which an API answers an expired session."""
    request, end = chain[0].url, chain[-1].url
    if _concerns_account(request):
        return False
    if _matches(_OAUTH_PATH, end):
        return True
    if end.netloc == request.netloc:
        return _matches(_SIGN_IN_PATH, end)

    # A bank or a payment provider may have a sign-in of its own, so the API's redirect decides.
    targets = [target.url for source, target in pairwise(chain) if source.method != "GET"]
    if _matches(_SIGN_IN_WORD, end) and any(_matches(_PROVIDER_PATH, it) for it in targets):
        return True
    return any(_begins_sign_in(target, request) for target in targets)


def _begins_sign_in(target: httpx.URL, request: httpx.URL) -> bool:
    anchor = "" if target.netloc == request.netloc else "^"
    return _matches(_OAUTH_PATH, target) or _matches(anchor + _SIGN_IN_PATH, target)


def _concerns_account(url: httpx.URL) -> bool:
    if any(_matches(it, url) for it in (_SIGN_IN_WORD, _SIGN_OUT_WORD, _RESET_PATH)):
        return True
    return not _matches(_ID_SEGMENT, url) and any(_matches(it, url) for it in _ACCOUNT_PATHS)


def _matches(pattern: str, url: httpx.URL) -> bool:
    return bool(re.search(pattern, url.path.partition(";")[0], re.IGNORECASE))
