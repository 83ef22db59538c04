"""Describes a finished trial."""

import itertools
import re
from collections import Counter
from collections.abc import Iterator

from rig.clients import Payment, percentile
from rig.counts import Counts
from rig.network import REGIONS
from rig.watch import leader_changes

from .trial import Trial

COLUMNS = "Served", "p99", "Remarks"


def cells(trial: Trial) -> list[str]:
    served = [payment for payment in trial.during() if payment.succeeded]
    return [
        f"{len(served):,} of {len(trial.during()):,}",
        f"{percentile(served, 99):.2f} s" if served else "-",
        ". ".join(trial.remarks),
    ]


def waits(payments: list[Payment]) -> str:
    served = [payment for payment in payments if payment.succeeded]
    text = f"{len(served)} of {len(payments)} served"
    if served:
        p50, p99, longest = (percentile(served, percent) for percent in (50, 99, 100))
        text += f", p50 {p50:.2f} s, p99 {p99:.2f} s, longest {longest:.2f} s"
    return text


def summary(trial: Trial, counts: Counts) -> Iterator[str]:
    refused = counts.failed_clients - trial.cluster.api.effects.keys()
    retried = sum(each.succeeded and bool(each.failures) for each in trial.clients.payments)
    yield f"Counts: {counts}"
    yield (
        f"Clients: {len(refused)} refused before they ran, "
        f"{len(trial.charged_and_failed())} charged and then failed "
        f"({len(trial.charged_and_failed(trial.adapted))} charged after 15 s), "
        f"{retried} served by a retry"
    )

    overdue = sum(each.succeeded and each.ended > trial.last.at for each in trial.during())
    yield f"Begun in the fault: {waits(trial.during())}; {overdue} served only after it"
    for region in REGIONS:
        yield f"  {region}: {waits(trial.during(region))}"
    if adapted := trial.once_adapted():
        yield f"From 15 s on: {waits(adapted)}; goodput {trial.goodput() / 1000:.0f} kB/s"

    yield (
        f"Leaders: {trial.first.leaders} to {trial.last.leaders}, "
        f"{len(leader_changes(trial.fault_samples()))} changes, {trial.elections()} new terms"
    )
    carried = (f"{'>'.join(ends)} {size / 1e6:.2f}" for ends, size in trial.carried().items())
    yield f"Carried in {trial.last.at - trial.first.at:.0f} s, in MB: {', '.join(carried)}"

    state = "normal" if trial.is_normal_again() else "not normal"
    yield f"10 s after the fault: {state}; {waits(trial.once_recovered())}"
    yield f"Late packets: {trial.cluster.network.late_share():.2%}"
    yield from trial.remarks


def timeline(trial: Trial) -> Iterator[str]:
    """A line for each second since the fault began, with the payments that ended in it."""
    links = "".join(f"{'>'.join(ends):>6}" for ends in trial.first.carried)
    yield f"   s  served in ABC refused charged waiting longest leaders terms{links} (kB/s)"

    payments = trial.clients.payments
    for before, after in itertools.pairwise(trial.samples):
        ended = [payment for payment in payments if before.at <= payment.ended < after.at]
        served = Counter(payment.region for payment in ended if payment.succeeded)
        failed = [payment.order.key for payment in ended if not payment.succeeded]
        charged = sum(key in trial.cluster.api.effects for key in failed)
        waiting = sum(payment.started <= after.at < payment.ended for payment in payments)
        longest = max((payment.waited for payment in ended if payment.succeeded), default=0)

        line = f"{after.at - trial.first.at:4.0f}"
        line += "".join(f"{served[region]:5}" for region in REGIONS)
        line += f"{len(failed) - charged:8}{charged:8}{waiting:8}{longest:8.2f}"
        line += f"{after.leaders:>8}{after.terms:6}"
        for ends, carried in after.carried.items():
            line += f"{(carried - before.carried[ends]) / (after.at - before.at) / 1000:6.0f}"

        notes = {f"{link['nodes']} {link['state']}" for link in after.troubled_links}
        if after.unready:
            notes.add(f"{after.unready} not ready")
        yield f"{line} {', '.join(sorted(notes))}".rstrip()


def details(trial: Trial) -> Iterator[str]:
    yield from timeline(trial)

    # Details that differ only in their numbers are one problem.
    problems = Counter(
        f"in {payment.region}: {status} {code}: {re.sub('[0-9]+', 'N', detail)}"
        for payment in trial.clients.payments
        for status, code, detail in payment.failures
    )
    for problem, times in problems.most_common():
        yield f"{times:6} {problem}"

    for inspection in trial.inspections:
        yield from ["", *inspection.splitlines()]
