"""A payment provider's API at PROVIDER_URL, as the recipes call it."""

import os

import httpx


class Declined(Exception):
    """The provider rejected the transfer for good."""


class RateLimited(Exception):
    """The provider did not look at the transfer."""


# Unlike a timeout or a reset connection, these prove that no money moved.
NOT_SENT = (httpx.ConnectError, RateLimited)


def transfer(amount: int) -> str:
    response = httpx.post(os.environ["PROVIDER_URL"], json={"amount": amount}, timeout=50)
    if response.status_code == 402:
        raise Declined(response.text)
    if response.status_code == 429:
        raise RateLimited
    return response.raise_for_status().text
