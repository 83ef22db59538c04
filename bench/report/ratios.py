"""oncegate's multiple of the baseline and of each rival, in the suite of whole requests."""

from results import Results
from tables import ratio, table


def others(server: str, suite: Results) -> list[str]:
    """A rival's store is replicated, so it is no measure for a single node."""
    rivals = dict.fromkeys(case.server for case in suite if case.server.startswith("proxy-"))
    baseline = server.replace("oncegate", "baseline")
    return [baseline] if "+nodes=1" in server else [baseline, *rivals]


def render(suite: Results) -> str:
    rows = []
    for case, ours in suite.items():
        if not case.server.startswith("oncegate"):
            continue
        for other in others(case.server, suite):
            if theirs := suite.get(case._replace(server=other)):
                names = "ops_per_s", "p50_ms", "server_cpu_us_per_op"
                ratios = [ratio(ours, theirs, name) for name in names]
                errors = str(ours.failures() + theirs.failures())
                rows.append(
                    [f"{case.workload}:{case.clients}", case.server, other, *ratios, errors]
                )

    header = ["Case", "Server", "÷", "Rate", "p50", "Server CPU/op", "Errors"]
    return table(header, rows, 3) if rows else ""
