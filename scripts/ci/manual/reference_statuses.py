"""Asks `oncegate policy explain` what each status does on each kind of route."""

import json
import subprocess
import tempfile
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path

POLICY = """
[auth.passthrough]
tenant = "app"
credentials = "rotating"

[[operation]]
match = "POST /money"
money = true

[[operation]]
match = "POST /natural"
natural_key = ["/id"]

[[operation]]
match = "POST /webhook"
profile = "webhook"
tenant = "hooks"
natural_key = ["/id"]
store = { "500" = "unknown" }
"""

REQUEST = ["-H", "Authorization: Bearer alice", "-H", "Idempotency-Key: key-1", "-d", '{"id":1}']

# The heading of each column, and the arguments that select its route.
ROUTES = {
    "By default": ["/unlisted"],
    "`money = true`": ["/money"],
    "Natural key": ["/natural"],
    "Webhook": ["/webhook"],
    '`answers_from = "proxy"`': ["/unlisted", "--answers-from=proxy"],
}

EFFECTS = {"store": "Stored", "release": "Released", "unknown": "Unknown"}


def cell(status: int, effect: str, exceptions: str) -> str:
    """The effect of a bare, prompt status, with the condition that the report adds to it."""
    if f"A {status} that leads back" in exceptions and effect != "release":
        return f"{EFFECTS[effect]}, or released if it leads back"
    if f"A {status} that takes a second or more" in exceptions:
        # The report tries a prompt refusal with this header, and the bare status without it.
        return "Released within a second" + ("" if effect == "release" else ", with `Retry-After`")
    return EFFECTS[effect]


def column(binary: Path, policy: Path, route: list[str]) -> dict[int, str]:
    command = [str(binary), "policy", "explain", "--json", str(policy), "POST", *route, *REQUEST]
    report = json.loads(subprocess.check_output(command, env={}))
    exceptions = dict(report["explanation"])["Exceptions"]
    return {
        status: cell(status, effect, exceptions)
        for effect, ranges in report["statuses"].items()
        for first, last in ranges
        for status in range(first, last + 1)
    }


def statuses(binary: Path) -> Iterator[tuple[str, list[str]]]:
    """A row for each class, followed by rows for the statuses that differ from it."""
    with tempfile.TemporaryDirectory() as directory:
        policy = Path(directory, "policy.toml")
        policy.write_text(POLICY, "utf-8")
        columns = [column(binary, policy, route) for route in ROUTES.values()]

    for first in range(200, 600, 100):
        cells = {it: tuple(column[it] for column in columns) for it in range(first, first + 100)}
        [(usual, _)] = Counter(cells.values()).most_common(1)
        yield f"{first // 100}xx", list(usual)

        differing = defaultdict(list)
        for status, row in cells.items():
            if row != usual:
                differing[row].append(str(status))
        for row, names in differing.items():
            yield ", ".join(names), list(row)
