"""The tables of latency and of CPU time. All processes share the cores, so one explains the other."""

from statistics import fmean, median, quantiles
from typing import NamedTuple

from rig import table


class Phase(NamedTuple):
    """One run of one system, with one number of clients."""

    latencies: list[float]  # In milliseconds.
    payments: int
    cpu_seconds: dict[str, float]  # By role.


Results = dict[tuple[int, str], list[Phase]]


def rate(clients: int, latencies: list[float]) -> float:
    """By Little's law. Payments end in waves, so a count would depend on where the time ends."""
    return 1000 * clients / fmean(latencies)


def print_latency(results: Results, baseline: str) -> None:
    table.heading("Clients", "System", "Median", "p99", "Payments per second", f"÷ {baseline}")
    for (clients, system), runs in sorted(results.items()):
        waits = [wait for run in runs for wait in run.latencies]
        own = [rate(clients, run.latencies) for run in runs]
        other = [rate(clients, run.latencies) for run in results[clients, baseline]]
        table.row(
            clients,
            system,
            f"{median(waits):.1f} ms",
            f"{quantiles(waits, n=100, method='inclusive')[-1]:.1f} ms",
            f"{rate(clients, waits):.0f}",
            table.Ratio(own, other),
        )


def print_cpu(results: Results) -> None:
    roles = next(iter(results.values()))[0].cpu_seconds
    print("\nCPU time per payment, in milliseconds:")
    table.heading("Clients", "System", *roles, "Total")
    for (clients, system), runs in sorted(results.items()):
        payments = sum(run.payments for run in runs)
        times = [1000 * sum(run.cpu_seconds[role] for run in runs) / payments for role in roles]
        table.row(clients, system, *(f"{time:.2f}" for time in [*times, sum(times)]))
