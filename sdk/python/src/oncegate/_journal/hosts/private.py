"""Reports that another library has changed a private part on which a host relies.

sdk/docs/libraries.md lists those parts.
"""

import functools

from ..._recovery import log

UNSEEN_STARVATION = "a request waits for a starved pool instead of failing"


@functools.cache
def warn_of_change(part: str, consequence: str) -> None:
    """Log this once, because every request would meet the same change."""
    log.warning("oncegate does not support this version of %s; %s", part, consequence)
