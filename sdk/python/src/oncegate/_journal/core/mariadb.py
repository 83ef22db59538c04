"""Reads MariaDB's identity although the server cannot write a temporary file.

The view `partitions` needs such a file. The view `tables` gives the same identity without one. It
is only the second choice, because it can lag behind a `chmod`.
"""

import re

_VIEW = "information_schema.partitions"
# A file cannot be created, it cannot be written, or its disk is full.
_FILE_ERRORS = (1, 3, 1021)
_TEMPORARY_FILE = re.compile(r"\(temporary\)|#sql")


def without_temporary_file(text: str, error: Exception) -> str | None:
    """The statement to send instead. These errors undo a statement, but not its transaction."""
    # An ORM may wrap the driver's error.
    match (getattr(error, "orig", None) or error).args:
        case (int(code), str(message), *_) if code in _FILE_ERRORS and _VIEW in text:
            if _TEMPORARY_FILE.search(message):
                return text.replace(_VIEW, "information_schema.tables")
    return None
