"""Shows what clients get after a crash, a declined card, and a crash during a refund."""

import argparse
import shutil
import sys
import time
import uuid
from functools import partial

import abandoned
from provider import DECLINED_CARD
from stack import POLICY, Stack, running


def crash(stack: Stack, order: str) -> bool:
    response, victim = stack.pay_and_kill(order)
    delay = time.monotonic() - victim.killed_at
    print("The card was charged, and the replica got SIGKILL before it saved the payment.")
    print(f"{delay:.2f} s later, the original call returned {response.status_code}:")
    print(f"  {response.text}")
    is_same = stack.pay(order, seat=order).text == response.text
    print(f"A retry got {'the same' if is_same else 'another'} response.")
    victim.start()
    victim.wait_until_ready()
    return (response.status_code, is_same, count(stack, order)) == (201, True, (1, 1, 0))


def decline(stack: Stack, order: str) -> bool:
    response = stack.pay(order, card=DECLINED_CARD)
    print(f"\nA declined card got {response.status_code}: {response.text}")
    second, third = (stack.pay(order, key=f"{order}-{n}").status_code for n in (2, 3))
    print(f"Another card got {second}. Paying once more, under a new key, got {third}.")
    return (response.status_code, second, third, count(stack, order)) == (402, 201, 409, (1, 1, 0))


def refund(stack: Stack, order: str) -> bool:
    stack.pay(f"{order}-rival", seat=order).raise_for_status()
    response, _ = stack.pay_and_kill(order, in_refund=True, seat=order)
    print("\nA constraint failed after the charge, and the replica got SIGKILL during the refund.")
    print(f"The original call returned {response.status_code}: {response.text}")
    return (response.status_code, count(stack, order)) == (409, (1, 0, 1))


def count(stack: Stack, order: str) -> tuple[int, int, int]:
    (charges, rows), refunds = stack.effects(order), stack.provider.refunds[order]
    print(f"Charges: {charges}. Rows: {rows}. Refunds: {refunds}.")
    return charges, rows, refunds


def demonstrate(stack: Stack) -> bool:
    """Return whether every case ends as it should."""
    return all(case(stack, f"order-{uuid.uuid4().hex[:8]}") for case in (crash, decline, refund))


def abandon(stack: Stack, seconds: float) -> bool:
    """Return whether every payment finishes without its client."""
    outage, counts = partial(abandoned.outage, seconds=seconds), set()
    for case in (outage, abandoned.bug, abandoned.cluster, abandoned.gateway):
        case(stack, order := f"order-{uuid.uuid4().hex[:8]}")
        abandoned.await_row(stack, order)
        counts.add(count(stack, order))
    return counts == {(1, 1, 0)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", nargs="?", default="oncegate", help="the oncegate program")
    either = parser.add_mutually_exclusive_group()
    either.add_argument("--database", help="a postgresql+asyncpg:// URL [a temporary SQLite file]")
    about = "show clients that never retry, beginning with an outage of this length"
    either.add_argument("--outage", type=float, metavar="SECONDS", help=about)
    arguments = parser.parse_args()
    if not shutil.which(arguments.binary):
        parser.error(f"cannot run {arguments.binary}; build it with `cargo build --release`")

    print("Starting three oncegate nodes, two replicas of the application and a card provider.")
    if arguments.outage is not None:
        with running(arguments.binary, policy=f'{POLICY}answer_within = "5s"') as stack:
            sys.exit(not abandon(stack, arguments.outage))
    with running(arguments.binary, arguments.database) as stack:
        sys.exit(not demonstrate(stack))


if __name__ == "__main__":
    main()
