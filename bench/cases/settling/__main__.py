"""Counts what four ordinary events leave for a person, with the guide's lookup and without."""

from argparse import Namespace
from collections import Counter
from functools import partial
from typing import NamedTuple

from rig import command, packages, table
from rig.counts import indeterminate_keys
from rig.store import Site

from .buyers import Buyers
from .events import EVENTS, RATE, Event
from .shop import Shop

LOOKUPS = {"with": True, "without": False}


class Result(NamedTuple):
    buyers: int
    second_effects: int
    lost_effects: int
    failed_clients: int
    keys_for_a_person: int
    slowest_buyer_in_seconds: int

    @property
    def is_safe(self) -> bool:
        return not self.second_effects and not self.lost_effects


async def count(shop: Shop, buyers: Buyers) -> Result:
    await buyers.wait()
    await buyers.send_successes_again()
    shop.check_running()

    charges, rows = shop.provider.charges, Counter(await shop.saved_orders())
    paid = [buyer.order for buyer in buyers.all if buyer.has_paid]
    return Result(
        len(buyers.all),
        sum(times > 1 for times in (charges | rows).values()),
        sum(not charges[order] or not rows[order] for order in paid),
        len(buyers.all) - len(paid),
        len(await indeterminate_keys(shop)),
        round(max(buyer.seconds for buyer in buyers.all)),
    )


async def trial(options: Namespace, name: str, lookup: str) -> tuple[Event, str, Result]:
    event = EVENTS[name]
    site = Site(f"{name}-{lookup}", options.logs)
    async with Shop(options.binary, site, LOOKUPS[lookup]) as shop:
        buyers = Buyers(shop)
        await buyers.arrive(RATE, seconds=3)
        await buyers.wait()
        if not all(buyer.has_paid for buyer in buyers.all):
            raise RuntimeError("payments fail before the event; run again with --logs")

        await event.run(shop, buyers)
        return event, lookup, await count(shop, buyers)


async def print_table(options: Namespace) -> bool:
    table.heading("Event", "Lookup", *table.titles(Result._fields), "Target for keys")
    trials = [
        partial(trial, options, name, lookup)
        for name in options.events
        for lookup in options.lookups
    ]

    has_passed = True
    async for event, lookup, result in command.in_order(options.jobs, trials):
        target = 0 if LOOKUPS[lookup] else event.keys_without_a_lookup_max
        is_met = target is None or result.keys_for_a_person <= target
        verdict = "–" if target is None else f"{target}, {'met' if is_met else 'MISSED'}"
        table.row(event.title, lookup, *result, verdict)
        has_passed &= result.is_safe and (is_met or options.no_targets)
    return has_passed


if __name__ == "__main__":
    parser = command.parser("settling", __doc__, has_jobs=True)
    parser.set_defaults(jobs=8)
    add = parser.add_argument
    add("--events", nargs="+", choices=EVENTS, default=list(EVENTS))
    add("--lookups", nargs="+", choices=LOOKUPS, default=list(LOOKUPS))
    add("--no-targets", action="store_true", help="fails only for a second or a lost effect")

    options = parser.parse_args()
    packages.install("sdk", "django")
    command.run(print_table(options))
