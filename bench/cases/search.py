"""Times searches by reference on one node that holds many indexed records.

Fifty orders go through the gateway. The other records are copies of one of them, with random keys
and search terms, which a test of the cluster crate writes straight into the stopped node's store.
"""

import json
import signal
import subprocess
import time
from argparse import Namespace
from dataclasses import replace
from statistics import median

from rig import command, files, table
from rig.cluster import PLAIN, Cluster
from rig.native import ROOT
from rig.store import Order, Site

# The copies replace the last 16 bytes of a record's name, and are written in whole batches.
KEYS = [f"{number:016}" for number in range(50)]
BATCH = 2000

POLICY = files.tenant() + files.operation("POST /payments", references=["/key"])


def build_tests() -> str:
    build = ["cargo", "test", "--release", "--package=oncegate-cluster", "--lib", "--no-run"]
    lines = subprocess.check_output([*build, "--message-format=json-render-diagnostics"], cwd=ROOT)
    programs = (json.loads(line).get("executable") for line in lines.splitlines())
    return str(next(filter(None, programs)))


async def fill(cluster: Cluster, tests: str, records: int) -> None:
    await cluster.stop(1, signal.SIGTERM)
    env = {"DATA_DIR": f"{cluster.folder}/data/1", "RECORDS": str(records)}
    if " 1 passed" not in await cluster.output(tests, "--ignored", "fill_a_stopped_node", env=env):
        raise RuntimeError(f"{tests} does not have the unit tests of the cluster crate")
    await cluster.start(1)
    await cluster.wait_ready(1)


async def measure(options: Namespace, tests: str) -> bool:
    setup = replace(PLAIN, nodes=1, policy=POLICY)
    async with Cluster(options.binary, Site("search", options.logs), setup) as cluster:
        await cluster.settle(1)
        for key in KEYS:
            await cluster.attempt("A", Order(key, 0, 32))
        await fill(cluster, tests, options.records)

        waits = []
        for key in KEYS:
            began = time.monotonic()
            page = await cluster.admin(1, f"records?reference={key}", timeout=60)
            waits.append(1000 * (time.monotonic() - began))
            if not page or [record["key"] for record in page["records"]] != [key]:
                raise RuntimeError(f"the search for {key} found {page}")

    table.heading("Records", "Median", "Slowest")
    table.row(f"{options.records:,}", f"{median(waits):.1f} ms", f"{max(waits):.1f} ms")
    return True


if __name__ == "__main__":
    parser = command.parser("search", __doc__)
    add = parser.add_argument
    add("--records", type=command.positive, default=10_000_000, help="copies to add")
    add("--tests", type=command.program, help="the cluster crate's unit tests, if they are built")

    options = parser.parse_args()
    if options.records % BATCH:
        parser.error(f"--records must be a multiple of {BATCH}")
    command.run(measure(options, str(options.tests or build_tests())))
