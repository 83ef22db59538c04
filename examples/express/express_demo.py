"""Runs the demonstration of examples/payments against the Express application."""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path

from demo import demonstrate
from stack import running


@contextmanager
def temporary_database() -> Iterator[str]:
    """Start PostgreSQL on a socket in a private directory, and yield its URL."""
    debian = max(Path("/usr/lib/postgresql").glob("*/bin/pg_ctl"), default=None)
    if not (control := shutil.which("pg_ctl") or debian):
        sys.exit("cannot find pg_ctl; install PostgreSQL, or pass --database URL")
    with tempfile.TemporaryDirectory() as directory:
        if user := "nobody" if os.geteuid() == 0 else None:  # PostgreSQL refuses to run as root.
            shutil.chown(directory, user)
        run = partial(subprocess.run, check=True, cwd=directory, user=user)
        command = [str(control), "--silent", "--pgdata=data"]
        run([*command, "init", "-o", "-U shop -A trust -E UTF8 --no-locale --no-sync"])
        run([*command, "start", "--log=log", "-o", f"-h '' -p 5432 -k '{directory}'"])
        try:
            yield f"postgresql://shop@localhost:5432/postgres?host={directory}"
        finally:
            run([*command, "stop", "--mode=immediate"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--app", required=True, help="the compiled app.js")
    parser.add_argument("binary", nargs="?", default="oncegate", help="the oncegate program")
    parser.add_argument("--database", help="a postgresql:// URL [a temporary server]")
    arguments = parser.parse_args()
    if not shutil.which(arguments.binary):
        parser.error(f"cannot run {arguments.binary}; build it with `cargo build --release`")

    print("Starting three oncegate nodes, two replicas of the application and a card provider.")
    with (
        nullcontext(arguments.database) if arguments.database else temporary_database() as url,
        running(arguments.binary, url, command=["node", arguments.app]) as stack,
    ):
        sys.exit(not demonstrate(stack))


if __name__ == "__main__":
    main()
