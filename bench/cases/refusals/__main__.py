"""Looks for false refusals, with a load that always fits.

Most seeds draw harmless events, and nothing may be refused from five seconds after one. In every
fifth seed, one caller, route or tenant exceeds a resource, and the others must still be served.
A run in which the machine fell behind is discarded, counted and repeated.
"""

import asyncio
import time
from argparse import Namespace
from collections import Counter
from dataclasses import dataclass, field
from functools import partial

from rig import command, table
from rig.clients import Clients
from rig.cluster import Cluster
from rig.counts import count
from rig.network import NO_DISTANCE, REGIONS, ROUND_TRIPS
from rig.store import Site

from .plans import FLOOD_EVERY, NAMED, Plan, draw
from .trial import Trial
from .validity import Validity

LINK_BYTES_PER_SECOND = 125_000_000
LEAD_IN_SECONDS = 3
RUNS_MAX = 4

# Replaying every payment would double the work of a run.
REPLAYS = 50

# Clusters that start together would also have their busiest moments together.
START_GAP_SECONDS = 1.5


async def follow(plan: Plan, trial: Trial) -> None:
    phases = [plan.steps[:1], plan.steps[1:]] if plan.idle_seconds else [plan.steps]
    for phase, steps in enumerate(phases):
        if phase:
            await asyncio.sleep(plan.idle_seconds)

        async with trial.clients.arriving(plan.regions):
            await asyncio.sleep(LEAD_IN_SECONDS)
            for step in steps:
                await asyncio.gather(*(event(trial) for event in step))
                await trial.observe()


async def find_harm(trial: Trial) -> str | None:
    served = [payment for payment in trial.innocent() if payment.succeeded]
    counts = await count(trial.cluster, served[:: max(1, len(served) // REPLAYS)])
    return str(counts) if any(counts) else None


def kind_of(name: str) -> str:
    if name in NAMED:
        return "Named plans"
    return "Harmless events" if int(name) % FLOOD_EVERY else "Floods"


def print_table(verdicts: dict[str, str]) -> None:
    table.heading("Plans", "Passed", "Failed", "Without a valid run")
    for kind in dict.fromkeys(map(kind_of, verdicts)):
        own = Counter(verdict for name, verdict in verdicts.items() if kind_of(name) == kind)
        table.row(kind, own["passed"], own["FAILED"], own["discarded"])


@dataclass
class Campaign:
    options: Namespace
    totals: Counter[str] = field(default_factory=Counter)
    starting: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def run_once(self, name: str, plan: Plan) -> tuple[str, list[str]]:
        """Return a verdict and its reasons."""
        async with self.starting:
            await asyncio.sleep(START_GAP_SECONDS)

        round_trips = NO_DISTANCE if plan.is_one_region else ROUND_TRIPS
        site = Site(f"refusals-{name}", self.options.logs, round_trips)
        async with Cluster(self.options.binary, site, plan.setup()) as cluster:
            cluster.network.links.narrow(LINK_BYTES_PER_SECOND)
            await cluster.settle(1, REGIONS if plan.is_one_region else "A")
            trial = Trial(cluster, Clients(cluster, plan.load))
            validity = Validity(trial)
            with validity.watching():
                await follow(plan, trial)

            # A busy machine excuses refusals, but no second or lost effect.
            invalid = validity.why_invalid()
            if harm := await find_harm(trial):
                return "FAILED", [harm]

        if invalid:
            return "discarded", [invalid]

        trial.require_no_refusal()
        self.totals["judged"] += len(trial.judged())
        reasons = [f"{len(trial.judged())} payments judged", *trial.remarks, *trial.misses]
        return "FAILED" if trial.misses else "passed", reasons

    async def decide(self, name: str) -> str:
        plan = NAMED.get(name) or draw(int(name))
        for _ in range(RUNS_MAX):
            try:
                verdict, reasons = await self.run_once(name, plan)
            except (TimeoutError, RuntimeError) as error:
                verdict, reasons = "FAILED", [f"unfinished: {error}"]

            print(f"{verdict} {name}: {plan}\n  {'; '.join(reasons)}", flush=True)
            self.totals[verdict] += 1
            if verdict != "discarded":
                break
        return verdict

    async def run(self) -> bool:
        options = self.options
        began = time.monotonic()
        names = options.plans or [str(options.first + index) for index in range(options.seeds)]
        runs = (partial(self.decide, name) for name in names)
        verdicts = [verdict async for verdict in command.in_order(options.jobs, runs)]

        print_table(dict(zip(names, verdicts, strict=True)))
        undecided = verdicts.count("discarded")
        print(
            f"\n{self.totals['passed']} passed, {self.totals['FAILED']} failed and {undecided} had "
            f"no valid run, in {time.monotonic() - began:.0f} s. {self.totals['discarded']} runs "
            f"were discarded, and {self.totals['judged']:,} payments were judged."
        )
        return all(verdict == "passed" for verdict in verdicts)


def parse_options() -> Namespace:
    parser = command.parser("refusals", __doc__)
    parser.epilog = "\n  ".join(["plans:", *(f"{name}: {plan}" for name, plan in NAMED.items())])

    add = parser.add_argument
    add("plans", nargs="*", metavar="PLAN", help="a seed or a name; replaces --seeds")
    add("--seeds", type=command.positive, default=20, help="how many to run")
    add("--first", type=command.positive, default=1, help="the first seed")
    add("--jobs", type=command.positive, default=1, help="clusters at a time")

    options = parser.parse_intermixed_args()
    for name in options.plans:
        if name not in NAMED and not name.isdecimal():
            parser.error(f"there is no plan {name}; give a seed, or one of {', '.join(NAMED)}")
    return options


if __name__ == "__main__":
    command.run(Campaign(parse_options()).run())
