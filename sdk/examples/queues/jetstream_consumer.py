"""Consumes payouts from NATS JetStream, which delivers each message only a few times."""

import asyncio
import json
import logging
import os
import signal
import time
from collections.abc import Callable
from contextlib import suppress

import nats
import oncegate
import provider
from nats.aio.msg import Msg
from nats.js.api import ConsumerConfig

ACK_WAIT_SECONDS = float(os.environ.get("ACK_WAIT_SECONDS", "30"))
DELIVERIES_MAX = 4
# Longer than the operation's max_execution and its lease together, so it outlasts any other holder.
WAIT_MAX_SECONDS = 120
RETRY_DELAY_SECONDS = 60

client = oncegate.Client(os.environ["ONCEGATE_URLS"].split(","), os.environ["ONCEGATE_API_KEY"])


def pay(key: str, amount: int) -> str:
    """Run the payout. Waiting for its key here uses up none of the message's deliveries."""
    deadline = time.monotonic() + WAIT_MAX_SECONDS
    while True:
        try:
            return client.run(
                "payouts", key, {"amount": amount}, lambda _: provider.transfer(amount, key)
            )
        except (oncegate.InProgressError, oncegate.UnavailableError) as error:
            if time.monotonic() > deadline:
                raise
            time.sleep(error.retry_after or 1)


async def hold(message: Msg, work: Callable[[], str]) -> str:
    """Keep the broker from delivering the message again while the work runs."""
    running = asyncio.create_task(asyncio.to_thread(work))
    while not (await asyncio.wait([running], timeout=ACK_WAIT_SECONDS / 3))[0]:
        await message.in_progress()
    return running.result()


async def handle(message: Msg) -> None:
    try:
        payout = json.loads(message.data)
        # The producer's ID survives a second publication. The stream's sequence number does not.
        key, amount = str(payout["id"]), int(payout["amount"])
    except (KeyError, TypeError, ValueError):
        logging.exception("a message is malformed")
        return await message.term()

    try:
        await hold(message, lambda: pay(key, amount))
    except (oncegate.FinalError, oncegate.NotReplayableError):
        await message.ack_sync()
    except (oncegate.KeyReusedError, oncegate.IndeterminateError):
        logging.exception("payout %s needs a person", key)
        await message.term()
    except Exception:
        # The next delivery takes the key over, and the provider gets the same key again.
        logging.exception("payout %s failed on delivery %d", key, message.metadata.num_delivered)
        await message.nak(delay=RETRY_DELAY_SECONDS)
    else:
        await message.ack_sync()


async def main() -> None:
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)

    connection = await nats.connect(os.environ["NATS_URL"])
    config = ConsumerConfig(ack_wait=ACK_WAIT_SECONDS, max_deliver=DELIVERIES_MAX)
    subscription = await connection.jetstream().pull_subscribe("payouts", "workers", config=config)
    while not stopping.is_set():
        # A message that waited in a local batch would use up deliveries too.
        with suppress(TimeoutError):
            [message] = await subscription.fetch(1, timeout=1)
            await handle(message)
    await connection.flush()
    await connection.close()


if __name__ == "__main__":
    with client:
        asyncio.run(main())
