"""Kills the application between a charge and its commit, and shows what the client gets."""

import argparse
import shutil
import sys
import time
import uuid

from stack import running


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", nargs="?", default="oncegate", help="the oncegate program")
    parser.add_argument("--database", help="a postgresql+asyncpg:// URL [a temporary SQLite file]")
    arguments = parser.parse_args()
    if not shutil.which(arguments.binary):
        parser.error(f"cannot run {arguments.binary}; build it with `cargo build --release`")

    print("Starting three oncegate nodes, two replicas of the application and a card provider.")
    with running(arguments.binary, arguments.database) as stack:
        order = f"order-{uuid.uuid4().hex[:8]}"
        response, victim = stack.pay_and_kill(order)
        delay = time.monotonic() - victim.killed_at
        print("The card was charged, and the replica got SIGKILL before it saved the payment.")
        print(f"{delay:.2f} s later, the original call returned {response.status_code}:")
        print(f"  {response.text}")
        is_same = stack.pay(order).text == response.text
        print(f"A retry got {'the same' if is_same else 'another'} response.")
        charges, rows = stack.effects(order)
        print(f"Charges: {charges}. Rows: {rows}.")
    sys.exit((response.status_code, is_same, charges, rows) != (201, True, 1, 1))


if __name__ == "__main__":
    main()
