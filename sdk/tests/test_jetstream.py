"""Runs the JetStream recipe against a real broker that limits deliveries."""

import asyncio
import json
import os
import sys
from contextlib import closing

import nats
from harness import TIMEOUT, free_ports
from test_recipes import PAID, QUEUES, Provider, running


async def until(condition):
    async with asyncio.timeout(TIMEOUT):
        while not await condition():
            await asyncio.sleep(0.05)


async def kill_a_worker(url, env, provider, key):
    connection = await nats.connect(url, reconnect_time_wait=0.1, max_reconnect_attempts=600)
    jetstream = connection.jetstream()
    await jetstream.add_stream(name="payouts", subjects=["payouts"])
    await jetstream.publish("payouts", json.dumps({"id": key, "amount": PAID}).encode())

    async def is_acknowledged():
        return (await jetstream.consumer_info("payouts", "workers")).ack_floor.stream_seq == 1

    command = (sys.executable, "jetstream_consumer.py")
    with running(*command, cwd=QUEUES, env=env) as first:
        provider.before_response = first.kill
        await asyncio.to_thread(first.wait, TIMEOUT)
    provider.before_response = lambda: None
    with running(*command, cwd=QUEUES, env=env) as second:
        await until(is_acknowledged)
    assert second.returncode == 0
    await connection.close()


def test_job_outlasts_the_lease_of_a_killed_worker(cluster, key, tmp_path):
    port = str(next(free_ports()))
    url = f"nats://127.0.0.1:{port}"
    broker = ["nats-server", "--jetstream", "--addr", "127.0.0.1", "--port", port]

    with closing(Provider()) as provider, running(*broker, "--store_dir", tmp_path):
        env = os.environ | {
            "NATS_URL": url,
            "PROVIDER_URL": provider.url,
            "ONCEGATE_URLS": ",".join(cluster.endpoints),
            "ONCEGATE_API_KEY": "dev",
            # Four deliveries at this interval would end before the lease of five seconds does.
            "ACK_WAIT_SECONDS": "1",
        }
        asyncio.run(kill_a_worker(url, env, provider, key))

    assert (provider.calls[PAID], provider.keys) == (2, {key})
