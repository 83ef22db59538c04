"""A Celery task that transfers money once. Start it with `celery --app celery_tasks worker`."""

import os

import oncegate
import provider
from celery import Celery, Task  # type: ignore[import-untyped]

app = Celery(broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
client = oncegate.Client(os.environ["ONCEGATE_URLS"].split(","), os.environ["ONCEGATE_API_KEY"])

RETRYABLE = (
    oncegate.InProgressError,
    oncegate.UnavailableError,
    oncegate.LeaseLostError,
    oncegate.NotRecordedError,
    *provider.NOT_SENT,
)


@client.idempotent(
    "transfers",
    key=lambda transfer_id, *_, **__: transfer_id,
    # An explicit payload lets the function gain parameters while messages are queued.
    payload=lambda transfer_id, amount, *_, **__: {"amount": amount},
    release_on=provider.NOT_SENT,
    final_on=provider.Declined,
)
def transfer_once(transfer_id: int, amount: int) -> str:
    return provider.transfer(amount)


@app.task(bind=True, acks_late=True, max_retries=100)  # type: ignore[untyped-decorator]
def transfer(self: Task, transfer_id: int, amount: int) -> str | None:
    try:
        return transfer_once(transfer_id, amount)
    except oncegate.NotReplayableError:
        return None
    except RETRYABLE as error:
        # Inside the work, the exception from `retry` would leave the outcome unknown.
        raise self.retry(exc=error, countdown=getattr(error, "retry_after", None) or 1) from error
