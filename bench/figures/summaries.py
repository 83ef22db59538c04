"""Tables that draw on several measurements."""

import saved
from measurements import MEASUREMENTS
from saved import Row


def builds() -> list[Row]:
    """The machine of each build that a figure comes from. The saved results name the commits."""
    runs = [run for name in MEASUREMENTS for run in saved.load(name).values()]
    used = {(build, run["machine"]) for run in runs for build in run["builds"]}
    return [{"Build": build.capitalize(), "Machine": machine} for build, machine in sorted(used)]


TABLES = {"builds": builds}
