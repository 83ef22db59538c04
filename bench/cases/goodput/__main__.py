"""Offers more and more load to links of 200 kB/s, and plots what each store still serves.

Each point is a new cluster. Valid points are saved in --results, and the plot also shows that
file's earlier points, so several runs can compare several releases.
"""

import asyncio
import json
import shutil
import time
from argparse import Namespace
from functools import partial
from pathlib import Path

from rig import command
from rig.clients import Clients, Load
from rig.cluster import Cluster
from rig.etcd import Etcd
from rig.network import PAYLOAD_SHARE, REGIONS, Host
from rig.store import Site

from .plot import Series, render

LINK_KILOBYTES = 200
RESPONSE_KILOBYTES = 20
OFFERED_KILOBYTES = (100, 150, 200, 300, 400, 600, 1000)

# Queues take this long to fill, and goodput counts only afterwards.
WARM_UP_SECONDS = 15


async def measure(options: Namespace, kind: str, offered: int) -> tuple[str, int, float | str]:
    """Return the series, the load, and the goodput in kB/s or the reason why the run is invalid."""
    site = Site(f"{kind}-{offered}", options.logs, host=options.host)
    store = Etcd(options.etcd, site) if kind == "etcd" else Cluster(options.binary, site)
    load = Load(offered / RESPONSE_KILOBYTES / len(REGIONS), RESPONSE_KILOBYTES * 1000)

    async with store:
        await store.settle(2, "A")
        store.network.links.narrow(LINK_KILOBYTES * 1000)
        clients = Clients(store, load)

        async with clients.arriving():
            began = time.monotonic()
            await asyncio.sleep(options.seconds)
            goodput = clients.goodput(began + WARM_UP_SECONDS, time.monotonic())
            invalid = clients.why_invalid()

            # The clients that still wait end sooner this way.
            store.network.links.heal()
        store.check_running()

    return kind if kind == "etcd" else options.label, offered, invalid or round(goodput / 1000, 1)


def read_results(path: Path | None) -> Series:
    if not path or not path.exists():
        return {}
    try:
        return {
            name: {int(offered): float(goodput) for offered, goodput in points.items()}
            for name, points in json.loads(path.read_text()).items()
        }
    except (ValueError, TypeError, AttributeError) as error:
        raise RuntimeError(f"{path} does not hold the results of this case: {error}") from error


async def sweep(options: Namespace) -> bool:
    series = read_results(options.results)
    points = (
        partial(measure, options, kind, round(offered))
        for kind in options.stores
        for offered in options.offered
    )

    is_valid = True
    print("| Store | Offered (kB/s) | Goodput (kB/s) |\n|---|--:|--:|", flush=True)
    async for name, offered, result in command.in_order(options.jobs, points):
        if isinstance(result, str):
            print(f"| {name} | {offered} | Invalid: {result} |", flush=True)
            is_valid = False
            continue

        print(f"| {name} | {offered} | {result:.0f} |", flush=True)
        series.setdefault(name, {})[offered] = result
        if options.results:
            options.results.write_text(json.dumps(series, indent=2) + "\n")

    if options.plot and series:
        options.plot.write_text(render(series, LINK_KILOBYTES * PAYLOAD_SHARE))
    return is_valid


def parse_options() -> Namespace:
    parser = command.parser("goodput", __doc__, has_jobs=True)
    add = parser.add_argument
    add("--label", default="oncegate", help="the name of the binary's curve")
    add("--etcd", type=command.program, default=shutil.which("etcd"), help="default: on the PATH")
    add("--stores", nargs="+", choices=("oncegate", "etcd"), help="default: all that are installed")
    add("--offered", nargs="+", type=command.between(10, 5000), help="kB/s, from all regions")
    add("--seconds", type=command.between(20, 600), default=60, help="of each point (default: 60)")
    add("--host", type=Host, choices=list(Host), default=Host.BBR, help="default: allows BBR")
    add("--results", type=Path, help="a JSON file to extend")
    add("--plot", type=Path, help="the SVG file to write")
    parser.set_defaults(offered=OFFERED_KILOBYTES)

    options = parser.parse_args()
    options.stores = options.stores or ["oncegate", *(["etcd"] if options.etcd else [])]
    if "etcd" in options.stores and not options.etcd:
        parser.error("etcd is not on the PATH; pass --etcd")
    for path in filter(None, (options.results, options.plot)):
        if not path.parent.is_dir():
            parser.error(f"the directory {path.parent} does not exist")
    return options


if __name__ == "__main__":
    command.run(sweep(parse_options()))
