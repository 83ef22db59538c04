"""Shows that a payment finishes although its client sends it only once."""

import sqlite3
import time
from contextlib import closing, suppress

import httpx
from stack import Process, Stack


def outage(stack: Stack, order: str, seconds: float) -> None:
    stack.provider.outage, end = 503, time.monotonic() + seconds
    code = stack.pay(order).json()["code"]
    print(f"\nThe provider is down for {seconds:.0f} s. The client got {code}, and left.")
    time.sleep(max(0, end - time.monotonic()))
    stack.provider.outage = None


def bug(stack: Stack, order: str) -> None:
    with closing(sqlite3.connect(stack.database_file, timeout=30, isolation_level=None)) as db:
        db.execute("ALTER TABLE payments RENAME COLUMN cents TO amount")
        code = stack.pay(order).json()["code"]
        print(
            f"\nA bad migration broke the step after the charge. The client got {code}, and left."
        )
        db.execute("ALTER TABLE payments RENAME COLUMN amount TO cents")


def gateway(stack: Stack, order: str) -> None:
    _kill_after_charge(stack, order, [stack.nodes[0], *stack.replicas])
    print("\nThe gateway and the application got SIGKILL after the charge. The gateway stays down.")
    _restart(stack.replicas)


def cluster(stack: Stack, order: str) -> None:
    _kill_after_charge(stack, order, stack.nodes + stack.replicas)
    print("\nEvery node and the application got SIGKILL after the charge, and were restarted.")
    _restart(stack.nodes + stack.replicas)


def await_row(stack: Stack, order: str) -> None:
    began = time.monotonic()
    while not stack.effects(order)[1] and time.monotonic() < began + 120:
        time.sleep(0.5)
    print(f"{time.monotonic() - began:.0f} s after the repair, with no retry:")


def _kill_after_charge(stack: Stack, order: str, victims: list[Process]) -> None:
    def kill(_: str) -> None:
        for victim in victims:
            victim.kill()

    stack.provider.after_charge[order] = kill
    with suppress(httpx.TransportError):
        stack.pay(order)
    for victim in victims:
        victim.child.wait(60)


def _restart(processes: list[Process]) -> None:
    for process in processes:
        process.start()
    for process in processes:
        process.wait_until_ready()
