"""Shows what clients get after a crash, a decline, 3-D Secure, and a crash during a refund."""

import argparse
import shutil
import sys
import time
import uuid
from functools import partial

import abandoned
from provider import DECLINED_CARD, SECURE_CARD
from stack import IMPATIENT_POLICY, Stack, running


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
    same = stack.pay(order, key=f"{order}-2", card=DECLINED_CARD).status_code
    good = stack.pay(order, key=f"{order}-3").status_code
    extra = stack.pay(order, key=f"{order}-4").status_code
    print(f"The same card got {same}, and another card {good}. Paying once more got {extra}.")
    statuses = [response.status_code, same, good, extra]
    return count(stack, order) == (1, 1, 0) and statuses == [402, 402, 201, 409]


def challenge(stack: Stack, order: str) -> bool:
    response = stack.pay(order, card=SECURE_CARD)
    print(f"\nA card with 3-D Secure got {response.status_code}: {response.text}")
    if response.status_code != 402:
        return False
    stack.provider.authenticate(response.json()["client_secret"])
    status = stack.pay(order, key=f"{order}-2", intent=response.json()["intent"]).status_code
    print(f"The customer passed the challenge, and the next request got {status}.")
    return count(stack, order) == (1, 1, 0) and status == 201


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
    cases = (crash, decline, challenge, refund)
    return all(case(stack, f"order-{uuid.uuid4().hex[:8]}") for case in cases)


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
        with running(arguments.binary, policy=IMPATIENT_POLICY) as stack:
            sys.exit(not abandon(stack, arguments.outage))
    with running(arguments.binary, arguments.database) as stack:
        sys.exit(not demonstrate(stack))


if __name__ == "__main__":
    main()
