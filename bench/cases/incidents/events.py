"""What happens to the API, or to its proxy, while payments arrive."""

import signal
from asyncio import sleep
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from .clients import BROKEN_ROUTE, Clients
from .stack import SERVERS, Stack

PYTHON = ("gunicorn-sync", "gunicorn-gthread", "uvicorn")


@dataclass(frozen=True)
class Event:
    title: str
    run: Callable[[Stack, Clients], Awaitable[None]]
    servers: tuple[str, ...] = ("node",)
    checks_health: bool = False
    has_one_proxy: bool = False
    is_upgrade: bool = False


async def occupy(clients: Clients, seconds: float) -> None:
    """Start enough slow payments that each replica is likely to have one."""
    for _ in range(3):
        clients.pay(seconds)
    await sleep(0.3)


async def restart(stack: Stack, clients: Clients) -> None:
    for replica in stack.replicas * 2:
        await occupy(clients, 1.5)
        await replica.process.stop(signal.SIGTERM)
        await replica.process.start()
        await replica.wait_healthy()
        await sleep(2)


async def reload(stack: Stack, clients: Clients) -> None:
    for replica in stack.replicas * 2:
        await occupy(clients, 1.5)
        replica.process.send_signal(signal.SIGHUP)
        await sleep(2.5)


async def failing_replica(stack: Stack, _clients: Clients) -> None:
    stack.fail(0, 500)
    await sleep(12)


async def failing_route(_stack: Stack, clients: Clients) -> None:
    for _ in range(160):
        clients.post(BROKEN_ROUTE)
        await sleep(0.05)


async def outage(stack: Stack, seconds: float, headers: dict[str, str]) -> None:
    for status, duration in ((503, seconds), (None, 2)):
        for replica in range(len(stack.replicas)):
            stack.fail(replica, status, headers)
        await sleep(duration)


async def killed_replica(stack: Stack, clients: Clients) -> None:
    await occupy(clients, 1.5)
    await stack.replicas[0].process.stop()
    await sleep(2)


async def crashing_request(stack: Stack, clients: Clients) -> None:
    clients.pay(crashes=True)
    for _ in range(15):
        await sleep(1)
        for replica in stack.replicas:
            if replica.process.returncode is not None:
                await replica.process.start()


async def frozen_replica(stack: Stack, clients: Clients) -> None:
    await occupy(clients, 1)
    stack.replicas[0].process.send_signal(signal.SIGSTOP, with_workers=True)
    await sleep(20)
    stack.replicas[0].process.send_signal(signal.SIGCONT, with_workers=True)


async def killed_proxy(stack: Stack, clients: Clients) -> None:
    await occupy(clients, 1.5)
    clients.proxy = stack.proxies[1].address
    await stack.proxies[0].process.stop()
    await sleep(12)  # Abandoned keys are listed once their leases have ended.


async def stopped_proxy(stack: Stack, clients: Clients) -> None:
    await occupy(clients, 10)
    clients.proxy = stack.proxies[1].address
    stack.stop_proxy_gracefully()
    await sleep(18)


async def restarted_proxy(stack: Stack, clients: Clients) -> None:
    """Restart once with only the event stream open, and once during slow payments."""
    for seconds in (0, 10):
        await sleep(3)
        await occupy(clients, seconds)
        await stack.restart_proxy()
    await sleep(3)


async def upgraded_proxy(stack: Stack, _clients: Clients) -> None:
    await sleep(3)
    await stack.restart_proxy()
    await sleep(12)  # The new feature version becomes active after five seconds.


EVENTS = {
    "restart": Event("Four graceful restarts (`TERM`)", restart, tuple(SERVERS)),
    "reload": Event("Four reloads (`HUP`)", reload, PYTHON),
    "failing-replica": Event("One replica answers 500", failing_replica, ("gunicorn-sync", "node")),
    "failing-route": Event("An unlisted route answers 500", failing_route),
    "outage": Event("Both replicas answer 503 for 15 s", lambda it, _: outage(it, 15, {})),
    "retry-after": Event(
        "Both answer 503 with `Retry-After: 5` for 4 s",
        lambda it, _: outage(it, 4, {"retry-after": "5"}),
    ),
    "killed-replica": Event("One replica is killed", killed_replica, ("gunicorn-sync", "uvicorn")),
    "crashing-request": Event("One request crashes every process it reaches", crashing_request),
    "frozen-replica": Event("One replica freezes for 20 s", frozen_replica, checks_health=True),
    "killed-proxy": Event("The proxy is killed", killed_proxy),
    "stopped-proxy": Event("The proxy shuts down during 10 s requests", stopped_proxy),
    "one-node-restart": Event("The only node restarts twice", restarted_proxy, has_one_proxy=True),
    "one-node-upgrade": Event(
        "The only node is upgraded", upgraded_proxy, has_one_proxy=True, is_upgrade=True
    ),
}
