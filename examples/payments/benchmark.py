"""Measures recovery and the journal's cost, with default timings. scripts/resume.sh runs it."""

import asyncio
import sys
import time
import uuid
from contextlib import closing, suppress
from statistics import median, quantiles

import httpx
from databases import Relay, Servers, query
from oncegate.journal import AsyncJournal
from sqlalchemy.ext.asyncio import create_async_engine
from stack import POLICY, Process, Stack, running

LEASE = 10
PAYMENTS = 200


def with_driver(url: str) -> str:
    return url.replace(":", "+asyncpg:", 1)


def check_and_restart(stack: Stack, order: str, response: httpx.Response, victim: Process) -> None:
    victim.start()
    victim.wait_until_ready()
    if (response.status_code, effects := stack.effects(order)) != (201, (1, 1)):
        sys.exit(f"wrong outcome: {response.text}, with (charges, rows) = {effects}")


def killed_handler(stack: Stack) -> float:
    """Return the whole duration of the client's original call."""
    response, victim = stack.pay_and_kill(order := uuid.uuid4().hex)
    check_and_restart(stack, order, response, victim)
    for _ in range(10):
        stack.pay(uuid.uuid4().hex).raise_for_status()
    return response.elapsed.total_seconds()


def killed_gateway(stack: Stack) -> float:
    """Return the time from the kill to a success, for a client that retries every 0.1 s."""
    order, victim = uuid.uuid4().hex, stack.nodes[0]
    stack.provider.after_charge[order] = lambda _: victim.kill()
    with suppress(httpx.TransportError):
        sys.exit(f"the gateway was not killed: {stack.pay(order).text}")
    while True:
        response = stack.pay(order, gateway=1)
        if (delay := time.monotonic() - victim.killed_at) > 2 * LEASE or response.is_success:
            check_and_restart(stack, order, response, victim)
            return delay
        time.sleep(0.1)


async def round_trips(url: str, is_recorded: bool) -> dict[str, int]:
    """Count on the wire. The second pass counts, because the first prepares the statements."""
    counts = {}
    with closing(Relay()) as relay:

        def note(name: str) -> None:
            counts[name], relay.round_trips = relay.round_trips, 0

        journal = AsyncJournal(engine := create_async_engine(with_driver(relay.in_front_of(url))))
        terms = f'since={time.time_ns() // 10**6}; digest="d"; retention=60; provider=60'
        for _ in range(2):
            attempt = await journal.begin(f'"{uuid.uuid4()}"; {terms}' if is_recorded else None)
            note("begin")
            await attempt.call("charge", lambda _: asyncio.sleep(0))
            note("call")
            await attempt.transaction("save", lambda _: asyncio.sleep(0))
            note("empty transaction")
            await attempt.finish(201)
            note("finish")
        await engine.dispose()
    return counts


def report_cost(stacks: dict[str, Stack], url: str) -> float:
    """Return the ratio of the median latencies."""
    samples: dict[str, list[float]] = {name: [] for name in stacks}
    for _ in range(PAYMENTS):
        for name, stack in stacks.items():
            response = stack.pay(uuid.uuid4().hex).raise_for_status()
            samples[name].append(1000 * response.elapsed.total_seconds())
    for name, times in samples.items():
        tail = quantiles(times, n=20)[-1]
        print(f"A payment {name}: median {median(times):.1f} ms, p95 {tail:.1f} ms")
    sizes = (f"pg_total_relation_size('oncegate_{it}')" for it in ("journals", "steps"))
    [(size,)] = query(url, f"SELECT {' + '.join(sizes)}")
    print(f"Journal tables and indexes: {size // PAYMENTS} bytes for each of {PAYMENTS} payments")
    return median(samples["with resume"]) / median(samples["without resume"])


def report(name: str, samples: list[float], target: float) -> bool:
    values, is_met = ", ".join(f"{it:.3g}" for it in samples), max(samples) <= target
    print(f"{name}: {values} (target {target}: {'met' if is_met else 'MISSED'})")
    return is_met


def main(binary: str) -> bool:
    with Servers(is_durable=True) as servers:
        url = servers.create("postgresql")
        with running(binary, with_driver(url)) as stack:
            policy = POLICY.partition("on_unknown")[0]
            with running(binary, with_driver(url), policy) as plain:
                ratio = report_cost({"without resume": plain, "with resume": stack}, url)
            print(f"Round trips without resume: {asyncio.run(round_trips(url, False))}")
            print(f"Round trips with resume: {(trips := asyncio.run(round_trips(url, True)))}")
            verdicts = [
                report("A payment with resume against one without", [ratio], 1.2),
                report("Round trips of a call step", [trips["call"]], 3),
                report("Killed handler, s", [killed_handler(stack) for _ in range(5)], 0.5),
                report("Killed gateway, s", [killed_gateway(stack) for _ in range(2)], LEASE + 1),
            ]
    return all(verdicts)


if __name__ == "__main__":
    sys.exit(not main(sys.argv[1]))
