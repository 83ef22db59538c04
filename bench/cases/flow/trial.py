"""One row's run: traffic before, during and after its fault, and the targets of every row."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from rig.clients import Clients, Payment, percentile
from rig.cluster import Cluster
from rig.counts import Counts
from rig.network import REGIONS
from rig.watch import Sample, sample

LEAD_IN_SECONDS = 3

# The cluster has this long to adapt to a fault, and then to its end.
ADAPTATION_SECONDS = 15
RECOVERY_SECONDS = 10

# Service is normal if every payment of this period succeeds at its first attempt, and promptly.
NORMAL_SECONDS = 4
PROMPT_SECONDS = 1.5


@dataclass
class Trial:
    cluster: Cluster
    clients: Clients
    seconds: float
    is_verbose: bool

    # The fault's beginning and end.
    first: Sample = field(init=False)
    last: Sample = field(init=False)

    samples: list[Sample] = field(default_factory=list)
    inspections: list[str] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)
    misses: list[str] = field(default_factory=list)

    @asynccontextmanager
    async def fault(self) -> AsyncIterator[None]:
        """Mark the period of a fault, and then heal it."""
        self.first = await sample(self.cluster)
        yield
        self.last = await sample(self.cluster)
        self.cluster.heal()

    @asynccontextmanager
    async def under_traffic(self) -> AsyncIterator[None]:
        """Hold the fault that the block begins, with traffic until service should be normal."""
        async with self.clients.arriving():
            await asyncio.sleep(LEAD_IN_SECONDS)
            async with self.fault():
                yield
                await self.hold()
            await asyncio.sleep(RECOVERY_SECONDS + NORMAL_SECONDS)

    async def hold(self) -> None:
        """Wait until the fault has lasted for its time."""
        end = self.first.at + self.seconds
        if self.is_verbose and not self.inspections:
            await asyncio.sleep(end - 3 - time.monotonic())
            self.inspections = await asyncio.gather(*map(self._inspect, self.cluster.running))
        await asyncio.sleep(end - time.monotonic())

    @property
    def adapted(self) -> float:
        return self.first.at + ADAPTATION_SECONDS

    def during(self, regions: str = REGIONS) -> list[Payment]:
        return self.clients.began(self.first.at, self.last.at, regions)

    def once_adapted(self, regions: str = REGIONS) -> list[Payment]:
        return self.clients.began(self.adapted, self.last.at, regions)

    def once_recovered(self) -> list[Payment]:
        return self.clients.began(self.last.at + RECOVERY_SECONDS)

    def fault_samples(self) -> list[Sample]:
        between = (each for each in self.samples if self.first.at < each.at < self.last.at)
        return [self.first, *between, self.last]

    def elections(self) -> int:
        return max(each.terms for each in self.fault_samples()) - self.first.terms

    def carried(self) -> dict[tuple[str, str], int]:
        return {ends: self.last.carried[ends] - start for ends, start in self.first.carried.items()}

    def goodput(self) -> float:
        return self.clients.goodput(self.adapted, self.last.at)

    def charged_and_failed(self, since: float = 0) -> list[Payment]:
        """The failed payments that the API charged after a time."""
        effects = self.cluster.api.effects
        failed = (payment for payment in self.clients.payments if not payment.succeeded)
        return [each for each in failed if max(effects.get(each.order.key, [0])) > since]

    def is_normal_again(self) -> bool:
        payments = self.once_recovered()
        is_prompt = percentile(payments, 100) <= PROMPT_SECONDS
        return is_prompt and not any(payment.failures for payment in payments)

    def require(self, is_met: bool, target: str) -> None:
        if not is_met:
            self.misses.append(target)

    def require_success(self, payments: list[Payment], target: str = "no client fails") -> None:
        self.require(bool(payments) and all(payment.succeeded for payment in payments), target)

    def require_common_targets(self, counts: Counts) -> None:
        self.require(not counts.second_effects, "no second effect")
        self.require(not counts.lost_effects, "no lost effect")
        self.require(not counts.keys_that_needed_an_operator, "no key needs an operator")
        self.require(
            not self.charged_and_failed(self.adapted), "no charged client fails after 15 s"
        )
        self.require(self.is_normal_again(), "normal 10 s after the fault")

    async def _inspect(self, node: int) -> str:
        sockets = await self.cluster.run(node, "ss", "-tinOH", "sport = 7101 or dport = 7101")
        (self.cluster.folder / f"{node}.sockets").write_text(sockets)
        algorithms = (f"{sockets.count(f' {name} ')} {name}" for name in ("bbr", "cubic"))

        try:
            async with asyncio.timeout(3):
                status = await self.cluster.cli(node, "cluster", "status")
                metrics = await self.cluster.get(node, "/metrics")
            (self.cluster.folder / f"{node}.metrics").write_bytes(metrics.body)
        except (TimeoutError, RuntimeError) as error:
            status = str(error) or "It does not respond."
        return f"Node {node} near the fault's end (connections: {', '.join(algorithms)})\n{status}"
