#!/usr/bin/env python3
"""Cuts, slows, narrows or heals one link between the regions of a local cluster.

The cluster must come from scripts/cluster-up.sh with --round-trips or --delay. Regions are numbered
from 1, and node N is in region N. A change applies to both directions, and needs no privileges.

  scripts/link.py cut 1 2            # nothing arrives, and neither end is told
  scripts/link.py slow 1 3 600ms     # the new round trip
  scripts/link.py narrow 2 3 8       # Mbit/s, shared by all connections in each direction
  scripts/link.py heal 1 2           # without regions, heals every link
  scripts/link.py show --dir DIR     # every command takes the directory given to cluster-up.sh
"""

import argparse
import asyncio
import json
import os
import re
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from network import Address, Network

CONTROL = "links.sock"
UNITS = {"us": 1e-6, "ms": 1e-3, "s": 1.0}


def seconds(text: str) -> float:
    match = re.fullmatch(r"(\d+(?:\.\d+)?) ?(us|ms|s)", text)
    if not match:
        raise argparse.ArgumentTypeError(f"{text} is not a time such as 80ms")
    return float(match[1]) * UNITS[match[2]]


def megabits(text: str) -> float:
    if not float(text) > 0:
        raise argparse.ArgumentTypeError("the rate must be above zero")
    return float(text)


def address(text: str) -> Address:
    host, port = text.split(":")
    return host, int(port)


def apply(network: Network, change: dict[str, Any]) -> None:
    command, ends = change["command"], change.get("regions", [])
    for link in network.between(*ends) if ends else network.directions.values():
        if command == "cut":
            link.is_up.clear()
        elif command == "slow":
            link.round_trip = change["round_trip"]
        elif command == "narrow":
            link.megabits = change["megabits"]
        elif command == "heal":
            link.heal()


def describe(network: Network) -> str:
    lines = []
    for (one, other), link in sorted(network.directions.items()):
        state = f"{link.round_trip * 1000:g} ms round trip" if link.is_up.is_set() else "cut"
        rate = f", {link.megabits:g} Mbit/s" if link.megabits else ""
        lines.append(f"{one} to {other}: {state}{rate}, {link.carried / 1e6:.1f} MB carried")
    return "\n".join(lines)


async def serve(round_trips: list[float], ways: list[str]) -> None:
    network = Network(round_trips)
    for way in ways:
        one, other, listen, target, source = way.split(",")
        await network.open(int(one), int(other), address(target), address(listen), source)

    async def control(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            apply(network, json.loads(await reader.readline()))
            answer = {"links": describe(network)}
        except KeyError:
            answer = {"error": "there is no link between these regions"}
        writer.write(json.dumps(answer).encode())
        writer.close()

    await (await asyncio.start_unix_server(control, CONTROL)).serve_forever()


def request(change: dict[str, Any]) -> None:
    with socket.socket(socket.AF_UNIX) as control:
        control.connect(CONTROL)
        control.sendall(json.dumps(change).encode() + b"\n")
        answer = json.load(control.makefile())
    if "error" in answer:
        sys.exit(answer["error"])
    print(answer["links"])


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    commands = parser.add_subparsers(dest="command", required=True)
    cut, slow, narrow, heal, _, start = map(
        commands.add_parser, ("cut", "slow", "narrow", "heal", "show", "serve")
    )
    for command in commands.choices.values():
        command.add_argument("--dir", default=".oncegate/cluster", help="the cluster's directory")
    for command in (cut, slow, narrow):
        command.add_argument("regions", type=int, nargs=2)
    slow.add_argument("round_trip", type=seconds)
    narrow.add_argument("megabits", type=megabits)
    heal.add_argument("regions", type=int, nargs="*")

    start.description = "Runs the links. scripts/cluster-up.sh does this."
    start.add_argument("--round-trips", type=seconds, nargs="+")
    start.add_argument("--delays", type=seconds, nargs="+", help="the same, one way")
    start.add_argument("--ways", nargs="*", default=[], metavar="FROM,TO,LISTEN,TARGET,SOURCE")

    options = parser.parse_args()
    if options.command == "heal" and len(options.regions) not in (0, 2):
        parser.error("heal takes two regions or none")
    return options


def main() -> None:
    options = parse_options()
    try:
        # A socket's path may have only about 100 bytes.
        os.chdir(options.dir)
        if options.command != "serve":
            request(vars(options))
            return
    except OSError:
        sys.exit(f"no links run in {options.dir}: start the cluster with --round-trips or --delay")

    Path(CONTROL).unlink(missing_ok=True)
    with suppress(KeyboardInterrupt):
        asyncio.run(serve(options.round_trips or [2 * it for it in options.delays], options.ways))


if __name__ == "__main__":
    main()
