"""Compares throughput by default, with encryption at rest, with a backup, and of another binary."""

import asyncio
import tempfile
from argparse import Namespace
from dataclasses import replace
from statistics import median
from typing import NamedTuple

from rig import command, table
from rig.cluster import PLAIN, Cluster
from rig.store import Site

VARIANTS = ("baseline", "default", "encrypted", "backup")


class Run(NamedTuple):
    claims: float
    requests: float
    backup_lag: float


async def measure(options: Namespace, variant: str, backup: str) -> Run:
    flags = {"encrypted": ("--encrypt",), "backup": (f"--backup={backup}",)}
    setup = replace(PLAIN, has_own_api=True, init_flags=flags.get(variant, ()))
    binary = options.baseline if variant == "baseline" else options.binary

    async with Cluster(binary, Site(f"overhead-{variant}", options.logs), setup) as cluster:
        cluster.binary = options.binary  # Every variant gets the same load generator.
        await cluster.start_bench_api()
        await cluster.settle(2)
        load = asyncio.create_task(cluster.throughput(options.seconds))

        # Every variant pays for the scrapes.
        lags = [0.0]
        while not load.done():
            await asyncio.sleep(1)
            lags += await cluster.metric("backup_lag_seconds")
        return Run(*await load, max(lags))


async def compare(options: Namespace) -> bool:
    runs: dict[str, list[Run]] = {variant: [] for variant in options.variants}
    for variant in table.interleaved(list(runs), options.runs):
        with tempfile.TemporaryDirectory(dir=options.backup_dir) as backup:
            runs[variant].append(await measure(options, variant, backup))

    first = "default" if "default" in runs else options.variants[0]
    first_claims, first_requests, _ = zip(*runs[first], strict=True)
    rates = "Claims a second", f"Claims ÷ {first}", "Requests a second", f"Requests ÷ {first}"
    table.heading("Variant", *rates, "Backup lag")
    for variant, own in runs.items():
        claims, requests, lags = zip(*own, strict=True)
        table.row(
            variant,
            f"{median(claims):.0f}",
            table.Ratio(claims, first_claims),
            f"{median(requests):.0f}",
            table.Ratio(requests, first_requests),
            f"At most {max(lags):.1f} s" if variant == "backup" else "",
        )
    return True


if __name__ == "__main__":
    parser = command.parser("overhead", __doc__)
    add = parser.add_argument
    add("--baseline", type=command.program, help="the other binary")
    add("--variants", nargs="+", choices=VARIANTS, help="(default: all)")
    add("--runs", type=command.positive, default=6, help="of each variant, on a new cluster")
    add("--seconds", type=command.positive, default=5, help="of each load")
    add("--backup-dir", type=command.directory, help="keeps the backup off the nodes' disk")

    options = parser.parse_args()
    options.variants = options.variants or (VARIANTS if options.baseline else VARIANTS[1:])
    if "baseline" in options.variants and not options.baseline:
        parser.error("the variant baseline needs --baseline")
    command.run(compare(options))
