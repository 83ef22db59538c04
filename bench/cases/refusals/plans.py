"""What a run does: the plan that a seed draws, or a named one that once found a fault."""

from collections.abc import Coroutine, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random

from rig import files
from rig.cgroup import MIB, Limits
from rig.clients import Load
from rig.cluster import Setup

from . import events, floods
from .trial import OTHER_KEY

Event = partial[Coroutine[None, None, None]]

# Every so many seeds, one is a flood.
FLOOD_EVERY = 5

PAYMENTS = Load(10 / 3, 20_000)
SMALL_PAYMENTS = Load(10 / 3, 2000)


@dataclass(frozen=True)
class Plan:
    steps: Sequence[Sequence[Event]]  # The events of one step begin together.
    load: Load = PAYMENTS
    regions: str = "ABC"  # Where the clients are.
    is_one_region: bool = False
    has_tenants: bool = True  # Otherwise the policy is that of `policy init`.
    mebibytes: int = 0  # The memory limit of the node in region A.
    bodies: str | None = None  # Sets `memory.bodies`.
    idle_seconds: int = 0  # Passes without any request after the first step.

    def setup(self) -> Setup:
        tenants = files.tenant() + files.tenant("other", OTHER_KEY)
        payments = files.operation("POST /payments", money=True)
        policy = tenants + payments if self.has_tenants else ""
        policy += files.operation("POST /exports", max_snapshot="1MiB")
        return Setup(
            first_policy=None if self.has_tenants else {},
            policy=policy,
            is_one_region=self.is_one_region,
            limits={1: Limits(memory_bytes=self.mebibytes * MIB)} if self.mebibytes else {},
            settings={"memory.bodies": self.bodies},
            is_plain=True,
            skips_syncs=True,
        )

    def __str__(self) -> str:
        steps = [" + ".join(map(_describe, step)) for step in self.steps]
        if self.idle_seconds:
            steps.insert(1, f"idle for {self.idle_seconds} s")

        place = "one region" if self.is_one_region else f"clients in {self.regions}"
        limit = f", {self.mebibytes} MiB" if self.mebibytes else ""
        return f"{place}, {self.load.response_bytes} bytes{limit}: {'; '.join(steps)}"


def _describe(event: Event) -> str:
    arguments = ", ".join(f"{name}={value}" for name, value in event.keywords.items())
    return f"{event.func.__name__}({arguments})"


def _draw_step(random: Random) -> list[Event]:
    # The leaders begin in region A, so its links carry the load.
    ends = random.choice(["A", "A", "AB", "AC"])
    gap = partial(events.gap, ends=ends, seconds=random.randint(2, 9) / 10)
    paths: list[Event] = [
        partial(events.route, ends=ends, added_ms=random.randint(30, 100)),
        partial(events.route, ends=ends, added_ms=-random.randint(0, 60)),
        partial(events.jitter, ends=ends, ms=random.randint(10, 50)),
        partial(events.jitter, ends=ends, ms=random.randint(2, 10), overtaking=0.1),
    ]
    others: list[Event] = [
        partial(events.stalled_sync, seconds=random.randint(1, 6)),
        partial(events.leader_move, to=random.randint(2, 3)),
        partial(events.burst, region=random.choice("ABC"), payments=random.randint(20, 80)),
        partial(events.slow_api, seconds=random.randint(1, 3)),
        partial(events.response_size, size=random.choice([200, 8000, 40_000])),
    ]

    # A real route seldom changes without a gap.
    if random.random() < 0.3:
        return [gap, random.choice(paths)]
    return random.sample([gap, *paths, *others], random.randint(1, 2))


def _full_links(who: str, heavy: str, light: str, size: int) -> Plan:
    flood = partial(floods.fill_links, who=who, regions=heavy, size=size)
    load = Load(4 / len(light), 8000)
    return Plan([[flood]], load, light, has_tenants=who == "tenant")


def _full_gateway(who: str) -> Plan:
    flood = partial(floods.fill_gateway, who=who)
    return Plan(
        [[flood]],
        Load(5),
        "A",
        is_one_region=True,
        has_tenants=who == "tenant",
        bodies=floods.BODY_MEMORY,
    )


def draw(seed: int) -> Plan:
    random = Random(seed)
    if seed % FLOOD_EVERY == 0:
        who = random.choice(["caller", "route", "tenant"])
        if random.random() < 0.25:
            return _full_gateway(who)
        heavy = random.choice(["ABC", "A", "B"])
        light = random.choice([heavy, heavy, "ABC", "B"])
        return _full_links(who, heavy, light, random.choice([8000, 20_000, 50_000]))

    steps = [_draw_step(random), _draw_step(random)]
    is_one_region = random.random() < 0.25
    mebibytes = random.choice([0, 0, 256])
    if mebibytes and is_one_region:
        steps.insert(0, [partial(events.exports_then_crowd, exports=15, payments=300)])

    return Plan(
        steps,
        load=random.choice([PAYMENTS, PAYMENTS, SMALL_PAYMENTS]),
        is_one_region=is_one_region,
        has_tenants=random.random() < 0.5,
        mebibytes=mebibytes,
        idle_seconds=60 if random.random() < 0.05 else 0,
    )


def _silent(ends: str, lane: str) -> Plan:
    return Plan([[partial(events.silent_flow, ends=ends, lane=lane, cut_after=20)]])


GAP = partial(events.gap, ends="A", seconds=0.5)
STALL = partial(events.stalled_sync, seconds=6, grace=1)
CROWD = partial(events.exports_then_crowd, exports=30, payments=300)

NAMED = {
    "longer-route": Plan([[GAP, partial(events.route, ends="A", added_ms=60)]]),
    "jitter": Plan([[GAP, partial(events.jitter, ends="A", ms=50)]]),
    "silent-commands": _silent("BA", "data"),
    "silent-entries": _silent("AB", "data"),
    "silent-heartbeats": _silent("AB", "control"),
    "silent-polls": _silent("BA", "control"),
    "stalled-sync": Plan([[STALL]], Load(40, 8000), "A", is_one_region=True),
    "stalled-sync-regions": Plan([[STALL]], Load(40, 2000), "A"),
    "old-responses": Plan([[CROWD]], Load(0.5), is_one_region=True, mebibytes=256),
    "heavy-tenant": _full_links("tenant", "B", "B", 20_000),
    "heavy-caller": _full_links("caller", "ABC", "ABC", 20_000),
    "heavy-region": _full_links("tenant", "A", "B", 20_000),
    "slow-route": _full_gateway("route"),
}
