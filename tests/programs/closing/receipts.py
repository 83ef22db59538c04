"""A FastAPI application whose background task fails while the next order is being handled."""

import asyncio

from fastapi import BackgroundTasks, FastAPI

app = FastAPI()


async def send_receipt():
    await asyncio.sleep(0.3)
    raise RuntimeError("the mail server is down")


@app.post("/orders", status_code=201)
async def order(tasks: BackgroundTasks):
    await asyncio.sleep(0.6)
    tasks.add_task(send_receipt)
    return {}
