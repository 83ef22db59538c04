"""The packet network: a namespace for each region, and links between them that can fail."""

import itertools
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from .namespace import Namespace
from .native import compiled

REGIONS = "ABC"

# In seconds: A to B, A to C, and B to C.
ROUND_TRIPS = (0.08, 0.12, 0.2)
NO_DISTANCE = (0.0, 0.0, 0.0)

MTU = 1500

# Beyond this, a run has measured the machine and not the store.
LATE_SHARE_MAX = 0.005

# The share of a full packet that remains after the headers of IP and TCP.
PAYLOAD_SHARE = 1448 / MTU


class Host(StrEnum):
    """How the hosts set up TCP. A connection starts with CUBIC on all of them."""

    CUBIC = "cubic"  # Refuses BBR.
    BBR = "bbr"  # Lets a process choose BBR for an established connection.
    TUNED = "tuned"  # Also keeps an idle connection's window, as the shipped sysctl file does.


@dataclass(frozen=True)
class Quality:
    delay: float
    loss: float = 0
    bytes_per_second: float = 0  # Zero means no limit.
    mtu: int = MTU
    jitter: float = 0  # Each packet takes up to this much longer.
    overtaking: float = 0  # The share of the packets that may pass slower ones.
    silent_port: int = 0


class Counters(NamedTuple):
    carried: int  # Bytes that arrived, with their headers.
    packets: int
    dropped: int
    late: int  # Packets that the forwarder delivered over 10 ms after their time.


def subnet(region: str) -> str:
    return f"10.78.{REGIONS.index(region) + 1}"


class Forwarder:
    """The process of forwarder.c."""

    def __init__(self, namespaces: dict[str, Namespace]) -> None:
        command = [str(compiled("bench/rig/forwarder.c"))]
        for region, namespace in namespaces.items():
            command += [namespace.path, f"{subnet(region)}.0/24"]

        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
        self._read_line()

    def call(self, *words: object) -> str:
        print(*words, file=self._process.stdin, flush=True)
        return self._read_line()

    def close(self) -> None:
        self._process.communicate()

    def _read_line(self) -> str:
        line = self._process.stdout and self._process.stdout.readline()
        if not line:
            raise RuntimeError("the packet forwarder has exited")
        return str(line)


class Direction:
    """One direction of the link between two regions."""

    def __init__(self, forwarder: Forwarder, source: str, target: str, delay: float) -> None:
        self._forwarder = forwarder
        self._sites = REGIONS.index(source), REGIONS.index(target)
        self.usual = Quality(delay)
        self.set(self.usual)

    def set(self, quality: Quality) -> None:
        self.quality = quality
        values = quality.delay, quality.loss, quality.bytes_per_second, quality.mtu
        self._forwarder.call("set", *self._sites, *values)
        self._forwarder.call("shake", *self._sites, quality.jitter, quality.overtaking)
        self._forwarder.call("silence", *self._sites, quality.silent_port)

    def counters(self) -> Counters:
        return Counters(*map(int, self._forwarder.call("count", *self._sites).split()))


class Links(list[Direction]):
    """Directions that a fault strikes together. Neither end is told of a fault."""

    def lose(self, share: float) -> None:
        for direction in self:
            direction.set(replace(direction.quality, loss=share))

    def cut(self) -> None:
        self.lose(1)

    def narrow(self, bytes_per_second: float) -> None:
        """Limit each direction's rate, behind a buffer of 100 ms."""
        for direction in self:
            direction.set(replace(direction.quality, bytes_per_second=bytes_per_second))

    def delay(self, seconds: float) -> None:
        """Set each direction's one-way delay."""
        for direction in self:
            direction.set(replace(direction.quality, delay=seconds))

    def shake(self, jitter: float, overtaking: float = 0) -> None:
        for direction in self:
            direction.set(replace(direction.quality, jitter=jitter, overtaking=overtaking))

    def silence(self, port: int) -> None:
        """Drop one TCP flow, as a firewall does that has forgotten it."""
        for direction in self:
            direction.set(replace(direction.quality, silent_port=port))

    def drop_over(self, packet_bytes: int) -> None:
        for direction in self:
            direction.set(replace(direction.quality, mtu=packet_bytes))

    def heal(self) -> None:
        for direction in self:
            direction.set(direction.usual)


class Network:
    def __init__(self, round_trips: Sequence[float], host: Host, regions: str = REGIONS) -> None:
        # A single region has no links, and so needs neither a compiler nor a tunnel device.
        has_links = regions != REGIONS[0]
        self.namespaces = {region: Namespace() for region in (REGIONS if has_links else regions)}
        self._forwarder = Forwarder(self.namespaces) if has_links else None
        for region in self.namespaces:
            self._configure(region, host)

        self.directions: dict[tuple[str, str], Direction] = {}
        if self._forwarder:
            pairs = itertools.combinations(REGIONS, 2)
            for (one, other), round_trip in zip(pairs, round_trips, strict=True):
                for ends in ((one, other), (other, one)):
                    self.directions[ends] = Direction(self._forwarder, *ends, round_trip / 2)
        self.links = Links(self.directions.values())

    def one_way(self, source: str, target: str) -> Links:
        return Links([self.directions[source, target]])

    def between(self, one: str, other: str) -> Links:
        return Links([self.directions[one, other], self.directions[other, one]])

    def around(self, region: str) -> Links:
        return Links(link for ends, link in self.directions.items() if region in ends)

    def nearest(self, region: str) -> float:
        """The round trip to the nearest region that this one reaches."""
        links = (self.between(region, other) for other in REGIONS if other != region)
        return min(
            out.quality.delay + back.quality.delay for out, back in links if out.quality.loss < 1
        )

    def carried(self) -> dict[tuple[str, str], int]:
        return {ends: link.counters().carried for ends, link in self.directions.items()}

    def late_share(self) -> float:
        counters = [direction.counters() for direction in self.links]
        return sum(each.late for each in counters) / max(1, sum(each.packets for each in counters))

    def why_invalid(self, late_share_max: float = LATE_SHARE_MAX) -> str | None:
        if (late := self.late_share()) > late_share_max:
            return f"the forwarder delivered {late:.1%} of the packets late"
        return None

    def close(self) -> None:
        if self._forwarder:
            self._forwarder.close()
        for namespace in self.namespaces.values():
            namespace.close()

    def _configure(self, region: str, host: Host) -> None:
        namespace = self.namespaces[region]

        # On loopback, every address of the subnet is local, so each process can have its own.
        namespace.ip("link set lo up", f"address add {subnet(region)}.254/24 dev lo")
        if not self._forwarder:
            return

        # A namespace's default must be an algorithm that the machine allows, but a route's need not.
        algorithm = "lock cubic" if host is Host.CUBIC else "cubic"
        namespace.ip(
            f"link set wan mtu {MTU} txqueuelen 10000 up",
            f"route add 10.78.0.0/16 dev wan src {subnet(region)}.254 congctl {algorithm}",
        )

        if host is Host.TUNED:
            with namespace.entered():
                Path("/proc/sys/net/ipv4/tcp_slow_start_after_idle").write_text("0")
