"""What happens to the API, or to its proxy, while payments arrive."""

import signal
from collections.abc import Callable
from dataclasses import dataclass
from time import sleep

from .clients import BROKEN_ROUTE, Clients
from .stack import SERVERS, Stack

PYTHON = ("gunicorn-sync", "gunicorn-gthread", "uvicorn")


@dataclass(frozen=True)
class Event:
    title: str
    run: Callable[[Stack, Clients], None]
    servers: tuple[str, ...] = ("node",)
    checks_health: bool = False
    has_one_proxy: bool = False
    is_upgrade: bool = False


def occupy(clients: Clients, seconds: float) -> None:
    """Start enough slow payments that each replica is likely to have one."""
    for _ in range(3):
        clients.pay(seconds)
    sleep(0.3)


def restart(stack: Stack, clients: Clients) -> None:
    for replica in stack.replicas * 2:
        occupy(clients, 1.5)
        replica.child.terminate()
        replica.child.wait()
        replica.start()
        replica.wait_until_ready()
        sleep(2)


def reload(stack: Stack, clients: Clients) -> None:
    for replica in stack.replicas * 2:
        occupy(clients, 1.5)
        replica.child.send_signal(signal.SIGHUP)
        sleep(2.5)


def failing_replica(stack: Stack, _clients: Clients) -> None:
    stack.fail(0, 500)
    sleep(12)


def failing_route(_stack: Stack, clients: Clients) -> None:
    for _ in range(160):
        clients.post(BROKEN_ROUTE)
        sleep(0.05)


def outage(stack: Stack, seconds: float, headers: dict[str, str]) -> None:
    for status, duration in ((503, seconds), (None, 2)):
        for replica in range(len(stack.replicas)):
            stack.fail(replica, status, headers)
        sleep(duration)


def killed_replica(stack: Stack, clients: Clients) -> None:
    occupy(clients, 1.5)
    stack.replicas[0].kill()
    sleep(2)


def crashing_request(stack: Stack, clients: Clients) -> None:
    clients.pay(crashes=True)
    for _ in range(15):
        sleep(1)
        for replica in stack.replicas:
            if replica.child.poll() is not None:
                replica.start()


def frozen_replica(stack: Stack, clients: Clients) -> None:
    occupy(clients, 1)
    stack.replicas[0].signal_with_workers(signal.SIGSTOP)
    sleep(20)
    stack.replicas[0].signal_with_workers(signal.SIGCONT)


def killed_proxy(stack: Stack, clients: Clients) -> None:
    occupy(clients, 1.5)
    clients.port = stack.proxies[1].port
    stack.proxies[0].kill()
    sleep(12)  # Abandoned keys are listed once their leases have ended.


def stopped_proxy(stack: Stack, clients: Clients) -> None:
    occupy(clients, 10)
    clients.port = stack.proxies[1].port
    stack.stop_proxy_gracefully()
    sleep(18)


def restarted_proxy(stack: Stack, clients: Clients) -> None:
    """Restart once with only the event stream open, and once during slow payments."""
    for seconds in (0, 10):
        sleep(3)
        occupy(clients, seconds)
        stack.restart_proxy()
    sleep(3)


def upgraded_proxy(stack: Stack, _clients: Clients) -> None:
    sleep(3)
    stack.restart_proxy()
    sleep(12)  # The new feature version becomes active after five seconds.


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
