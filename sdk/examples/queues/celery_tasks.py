"""A Celery task that transfers money once. Start it with `celery --app celery_tasks worker`."""

import os
from functools import partial

import oncegate
import provider
import psycopg
from celery import Celery, Task  # type: ignore[import-untyped]
from oncegate.journal import Journal

app = Celery(broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
client = oncegate.Client(os.environ["ONCEGATE_URLS"].split(","), os.environ["ONCEGATE_API_KEY"])
journal = Journal(lambda: psycopg.connect(os.environ["DATABASE_URL"]))
journal.create_tables()


@client.idempotent(
    "transfers",
    key=lambda transfer_id, *_, **__: transfer_id,
    # An explicit payload lets the function gain parameters while messages are queued.
    payload=lambda transfer_id, amount, *_, **__: {"amount": amount},
    journal=journal,
)
def transfer_once(transfer_id: int, amount: int) -> str:
    attempt = journal.begin(oncegate.current_grant())
    return attempt.call("transfer", partial(provider.transfer, amount))


# On SIGTERM, Celery finishes the running tasks. These options redeliver those that get killed.
@app.task(bind=True, acks_late=True, reject_on_worker_lost=True, max_retries=1000)  # type: ignore[untyped-decorator]
def transfer(self: Task, transfer_id: int, amount: int) -> str | None:
    try:
        return transfer_once(transfer_id, amount)
    except oncegate.NotReplayableError:
        return None
    except (provider.Declined, oncegate.KeyReusedError, oncegate.IndeterminateError):
        raise
    except Exception as error:
        # The next try continues the journal, so it is always safe.
        delay = getattr(error, "retry_after", None) or min(2**self.request.retries, 60)
        raise self.retry(exc=error, countdown=delay) from error
