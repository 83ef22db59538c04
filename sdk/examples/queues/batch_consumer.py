"""Consumes the Redis stream `transfers` in batches. `process` also fits SQS and Kafka."""

import json
import os
import signal
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Literal

import oncegate
import provider
import psycopg
import redis
from oncegate.journal import Journal

Action = Literal["acknowledge", "redeliver", "dead-letter"]

STREAM, GROUP = "transfers", "workers"
# A batch should fit into the time that your platform allows after SIGTERM.
BATCH_SIZE = 10
REDELIVERY_MS = 1000

client = oncegate.Client(os.environ["ONCEGATE_URLS"].split(","), os.environ["ONCEGATE_API_KEY"])
journal = Journal(lambda: psycopg.connect(os.environ["DATABASE_URL"]))
journal.create_tables()


def transfer(grant: oncegate.Grant, payload: dict[str, int]) -> str:
    attempt = journal.begin(grant)
    return attempt.call("transfer", partial(provider.transfer, payload["amount"]))


def process(bodies: list[str]) -> list[Action]:
    """Run a batch of messages, and decide what happens to each."""
    items = {}
    for index, body in enumerate(bodies):
        with suppress(KeyError, TypeError, ValueError):
            message = json.loads(body)
            # The producer's ID survives a second publication. The queue's message ID does not.
            items[index] = message["id"], {"amount": message["amount"]}
    results = client.run_batch("transfers", items.values(), transfer, journal=journal)
    actions = dict(zip(items, map(decide, results), strict=True))
    return [actions.get(index, "dead-letter") for index in range(len(bodies))]


def decide(result: object) -> Action:
    finished = (oncegate.FinalError, oncegate.NotReplayableError)
    if not isinstance(result, Exception) or isinstance(result, finished):
        return "acknowledge"
    if isinstance(result, oncegate.KeyReusedError | oncegate.IndeterminateError | TypeError):
        return "dead-letter"
    if isinstance(result, oncegate.OncegateError) and result.problem.get("status") == 400:
        return "dead-letter"
    # This is always safe, because the next delivery continues the journal.
    return "redeliver"


def batches(queue: Any, consumer: str) -> Iterator[list[tuple[str, dict[str, str]]]]:
    """Redeliveries take turns with new messages, so that failing transfers hold up no others."""
    cursor = "0-0"
    while True:
        # Without the cursor, the oldest failures would fill every batch.
        cursor, entries, *_ = queue.xautoclaim(
            STREAM, GROUP, consumer, REDELIVERY_MS, cursor, BATCH_SIZE
        )
        yield entries
        new = queue.xreadgroup(GROUP, consumer, {STREAM: ">"}, BATCH_SIZE, REDELIVERY_MS)
        yield new[0][1] if new else []


def main() -> None:
    queue: Any = redis.Redis.from_url(os.environ["REDIS_URL"], decode_responses=True, protocol=2)
    consumer = f"{socket.gethostname()}-{os.getpid()}"
    with suppress(redis.ResponseError):  # The group exists.
        queue.xgroup_create(STREAM, GROUP, id="0", mkstream=True)

    # The batch that is running finishes and is acknowledged before the process exits.
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    source = batches(queue, consumer)
    while not stopping.is_set():
        entries = next(source)
        actions = process([fields.get("body", "") for _, fields in entries])
        for (entry_id, fields), action in zip(entries, actions, strict=True):
            if action == "dead-letter":
                queue.xadd(f"{STREAM}:dead", fields)
            if action != "redeliver":
                queue.xack(STREAM, GROUP, entry_id)


if __name__ == "__main__":
    with client:
        main()
