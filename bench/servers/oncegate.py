"""Starts a variant of oncegate on the rig, and runs the load generator beside it. run.sh calls this."""

import argparse
import asyncio
import json
import os
import re
from dataclasses import dataclass, replace
from pathlib import Path

from cases.footprint import responses
from rig import api, command, files, nginx
from rig.cluster import API_PORT, GATEWAY_PORT, PLAIN, Cluster, Setup
from rig.store import Site

# The load generator sends this key.
API_KEY = "peerbench"

SUFFIX = re.compile(r"gateway|guide|nodes=[13-9]|(shards|threads|cores)=[1-9][0-9]*")

# The balancer moves a leader only after five quiet seconds.
BALANCER_SECONDS = 7

# The cache sizes are fixed, so that the counts do not depend on the machine.
CALLGRIND = (
    "valgrind",
    "--tool=callgrind",
    "--instr-atstart=no",
    "--separate-threads=yes",
    "--compress-strings=no",
    "--collect-systime=yes",
    "--cache-sim=yes",
    "--I1=32768,8,64",
    "--D1=32768,8,64",
    "--LL=1048576,16,64",
)

PAYMENT = Path(__file__).with_name("payment.json")
LARGE_BYTES = 60_000

CPUS = sorted(os.sched_getaffinity(0))


@dataclass(frozen=True)
class Variant:
    nodes: int = 3
    shards: int | None = None
    threads: int | None = None
    cores: int | None = None
    has_gateway: bool = False
    follows_guide: bool = False  # The policy of `policy init`, encryption, and every gateway.

    def setup(self) -> Setup:
        setup = replace(
            PLAIN,
            nodes=self.nodes,
            policy=files.tenant(api_key=API_KEY),
            has_own_api=True,
            init_flags=(f"--shards={self.shards}",) if self.shards else (),
            settings={"node.engine_threads": self.threads},
        )
        if not self.follows_guide:
            return setup
        flags = *setup.init_flags, "--encrypt"
        return replace(setup, policy=None, first_policy={}, init_flags=flags)


def variant(name: str) -> Variant:
    """Parse a name such as oncegate+nodes=5+gateway."""
    _, *suffixes = name.split("+")
    if not all(map(SUFFIX.fullmatch, suffixes)):
        valid = "shards=N, nodes=N (1, or 3 to 9), threads=N, cores=N, gateway or guide"
        raise argparse.ArgumentTypeError(f"'{name}' has an invalid suffix; use {valid}")

    numbers = {key: int(value) for key, value in re.findall(r"(\w+)=(\d+)", name)}
    if numbers.get("cores", 1) > len(CPUS):
        raise argparse.ArgumentTypeError(f"'{name}' needs more than this machine's cores")
    return Variant(**numbers, has_gateway="gateway" in suffixes, follows_guide="guide" in suffixes)


def large_response() -> bytes:
    """A list of generated objects, which fits the default `max_snapshot`."""
    items = responses.bodies(responses.objects(None), 100)
    while len(body := b'{"items":[%b]}' % b",".join(items)) > LARGE_BYTES:
        items.pop()
    return body


def shop(folder: Path) -> str:
    """The directives with which nginx answers a payment, at length if it has a query."""
    (folder / "large.json").write_bytes(large_response())
    payment = json.dumps(json.loads(PAYMENT.read_text()), separators=(",", ":"))

    # nginx serves no file to a POST, but it fetches an error page with GET.
    return f"""
        default_type application/json;
        location / {{
            error_page 418 =201 /large.json;
            if ($args) {{ return 418; }}
            return 201 '{payment}';
        }}
        location = /large.json {{ root {folder}; open_file_cache max=1; }}
    """


class Measured(Cluster):
    def __init__(self, binary: Path, variant: Variant, profiles: Path | None) -> None:
        super().__init__(binary, Site("peerbench"), variant.setup())
        self._follows_guide = variant.follows_guide
        if not variant.follows_guide:
            self.gateways = [1] if variant.has_gateway else []
        self._wrapper = ["taskset", "-c", ",".join(map(str, CPUS[: variant.cores]))]
        if profiles:
            self._wrapper += [*CALLGRIND, f"--callgrind-out-file={profiles}/%p"]

    def command(self, process: int) -> list[str]:
        return self._wrapper + super().command(process)

    async def prepare(self) -> None:
        if self.gateways:
            response = """default_type application/json; return 201 '{"id":1}';"""
            if self._follows_guide:
                response = shop(self.folder)
            await nginx.start(self, api.PORT, "keepalive_requests 1000000000;", response)
        await super().prepare()

        await self.settle(1)
        leaders = await self.leaders() or []
        led = [leaders.count(node) for node in self.nodes]
        if max(led) - min(led) > 1:
            await self.settle(BALANCER_SECONDS)

    def load_options(self) -> list[str]:
        apis = self.addresses(API_PORT, self.nodes)
        driver = "payments" if self._follows_guide else "http" if self.gateways else "oncegate"
        return [
            f"--driver={driver}",
            f"--endpoints={self.addresses(GATEWAY_PORT, self.gateways) or apis}",
            f"--metrics={apis}",
            f"--pids={','.join(str(process.pid) for process in self.running.values())}",
            f"--records={self.folder}/data/1/records",
        ]


async def measure(options: argparse.Namespace) -> bool:
    # The load generator and the API get the cores that the nodes leave.
    os.sched_setaffinity(0, CPUS[options.variant.cores :] or CPUS)

    async with Measured(options.binary, options.variant, options.profiles) as cluster:
        words = [*options.load, *cluster.load_options()]
        if options.profiles:
            words.append(f"--profiles={options.profiles}")

        namespace = cluster.network.namespaces[cluster.region_of(1)]
        load = await asyncio.create_subprocess_exec(*namespace.command(*words))
        status = await load.wait()
        cluster.check_running()
        if status:
            raise RuntimeError("the load generator has failed")
    return True


if __name__ == "__main__":
    parser = argparse.ArgumentParser("bench/run.sh", argparse.SUPPRESS)
    add = parser.add_argument
    add("--servers", dest="variant", type=variant, required=True)
    add("--binary", type=command.program)
    add("--profiles", type=command.directory, help="runs the nodes under Callgrind")
    add("load", nargs="*", help="the load generator's command; without it, nothing starts")

    options = parser.parse_args()
    if options.load:
        command.run(measure(options))
