"""Measures what the journal costs examples/payments, and how soon that recovers from a kill."""

import asyncio
import json
import time
from argparse import Namespace
from statistics import median

from rig import command, packages, table
from rig.store import Site

from .shop import Shop

LEASE_SECONDS = 10


def report(name: str, samples: list[float], target: float) -> bool:
    is_met = max(samples) <= target
    values = ", ".join(f"{sample:.3g}" for sample in samples)
    table.row(name, values, f"{target}: {'met' if is_met else 'MISSED'}")
    return is_met


async def latency(shop: Shop, plain: Shop, payments: int) -> bool:
    pairs = [(await shop.time_payment(), await plain.time_payment()) for _ in range(payments)]
    own, other = (1000 * median(waits) for waits in zip(*pairs, strict=True))
    table.row("Median latency", f"{own:.1f} ms with `resume` and {other:.1f} ms without", "")

    sizes = (f"pg_total_relation_size('oncegate_{name}')" for name in ("journals", "steps"))
    [[size]] = await shop.database.query(f"SELECT {' + '.join(sizes)}")
    table.row("Journal tables and indexes", f"{int(size) // payments} bytes for each payment", "")
    return report("Latency with `resume` ÷ without", [own / other], 1.2)


async def round_trips(shop: Shop) -> bool:
    program = packages.PYTHON, "-m", "cases.cost.round_trips"
    counts = json.loads(await shop.output(*program, env={"PYTHONPATH": packages.PYTHON_PATH}))
    for kind, steps in counts.items():
        each = ", ".join(f"{step} {count}" for step, count in steps.items())
        table.row(f"Round trips {kind} `resume`", each, "")
    return report("Round trips of a call step", [counts["with"]["call"]], 3)


async def killed_handler(shop: Shop) -> float:
    """Return the whole duration of the client's original call."""
    order = shop.fatal_order(lambda port: shop.replicas[port])
    took = await shop.time_payment(order)
    await shop.check_paid_once(order)

    [port] = (port for port, replica in shop.replicas.items() if replica.returncode is not None)
    await shop.replicas[port].start()
    await shop.replicas[port].wait_listening(shop.loopback(port))
    for _ in range(10):
        await shop.time_payment()
    return took


async def killed_gateway(shop: Shop) -> float:
    """Return the time from the kill to a success, for a client that retries every 0.1 s."""
    order = shop.fatal_order(lambda _: shop.running[1])
    if (await shop.pay(order)).status:
        raise RuntimeError("the gateway was not killed")

    while (response := await shop.pay(order, node=2)).status != 201:
        if time.monotonic() > shop.killed_at + 3 * LEASE_SECONDS:
            raise RuntimeError(f"the payment was not resumed: {response}")
        await asyncio.sleep(0.1)
    took = time.monotonic() - shop.killed_at

    await shop.check_paid_once(order)
    await shop.start(1)
    await shop.wait_ready(1)
    return took


async def measure(options: Namespace) -> bool:
    table.heading("Measurement", "Result", "Target")
    async with Shop(options.binary, Site("cost-resume", options.logs), resumes=True) as shop:
        async with Shop(options.binary, Site("cost-plain", options.logs), resumes=False) as plain:
            verdicts = [await latency(shop, plain, options.payments), await round_trips(shop)]

        waits = [await killed_handler(shop) for _ in range(options.kills or 5)]
        verdicts.append(report("A killed handler's call, in s", waits, 0.5))
        waits = [await killed_gateway(shop) for _ in range(options.kills or 2)]
        verdicts.append(report("A killed gateway's retry, in s", waits, LEASE_SECONDS + 1))
    return all(verdicts) or options.no_targets


if __name__ == "__main__":
    parser = command.parser("cost", __doc__)
    add = parser.add_argument
    add("--payments", type=command.positive, default=200, help="with `resume` and without")
    add("--kills", type=command.positive, help="of each (default: 5 handlers and 2 gateways)")
    add("--no-targets", action="store_true", help="passes however slow the payments are")

    options = parser.parse_args()
    packages.install("sdk")
    command.run(measure(options))
