"""Tables that draw on several measurements."""

import saved
from measurements import MEASUREMENTS
from saved import Row


def builds() -> list[Row]:
    """Every build and machine that a figure comes from."""
    runs = [run for name in MEASUREMENTS for run in saved.load(name).values()]
    used = {(*build, run["machine"]) for run in runs for build in run["builds"].items()}
    return [
        {"Build": build.capitalize(), "Version": version, "Machine": machine}
        for build, version, machine in sorted(used)
    ]


TABLES = {"builds": builds}
