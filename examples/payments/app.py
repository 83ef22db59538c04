"""A payments API that charges a card and saves the payment, once, wherever it crashes."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx
from fastapi import FastAPI, HTTPException, Request
from oncegate.asgi import JournalMiddleware
from oncegate.journal import AsyncJournal
from pydantic import BaseModel, Field
from sqlalchemy import Column, Integer, MetaData, Table, Text
from sqlalchemy.ext.asyncio import AsyncConnection, create_async_engine

engine = create_async_engine(os.environ["DATABASE_URL"])
journal = AsyncJournal(engine)
provider = httpx.AsyncClient(
    base_url=os.environ["PROVIDER_URL"],
    headers={"authorization": os.environ["STRIPE_API_KEY"]},
    trust_env=False,
)
payments = Table(
    "payments",
    MetaData(),
    Column("id", Integer, primary_key=True),
    Column("reference", Text, nullable=False),
    Column("cents", Integer, nullable=False),
    Column("charge", Text, nullable=False),
)


class Order(BaseModel):
    reference: str = Field(pattern=r"^[\w-]{1,64}$")
    cents: int = Field(gt=0, lt=1 << 31)


class Payment(Order):
    id: int
    charge: str


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with engine.begin() as db:
        await db.run_sync(payments.metadata.create_all)
    await journal.create_tables()
    async with provider:
        yield
    await engine.dispose()


app = FastAPI(lifespan=lifespan)
app.add_middleware(JournalMiddleware)


@app.post("/payments", status_code=201)
async def pay(order: Order, request: Request) -> Payment:
    attempt = await journal.begin(request)
    charge = await attempt.call("charge", lambda key: charge_card(order, key))
    if charge is None:
        raise HTTPException(402, "the card was declined")
    row = await attempt.transaction("save", lambda db: save(db, order, charge))
    return Payment(id=row, charge=charge, **order.model_dump())


@app.get("/payments")
async def find(reference: str) -> list[Payment]:
    async with engine.connect() as db:
        rows = await db.execute(payments.select().where(payments.c.reference == reference))
        return [Payment(**row) for row in rows.mappings()]


async def charge_card(order: Order, key: str) -> str | None:
    """Return the charge's ID. A decline is a result too; an exception means "try again"."""
    headers = {"idempotency-key": key}
    response = await provider.post(
        "/v1/payment_intents",
        data={"amount": order.cents, "metadata[order]": order.reference},
        headers=headers,
    )
    return None if response.status_code == 402 else str(response.raise_for_status().json()["id"])


async def save(db: AsyncConnection, order: Order, charge: str) -> int:
    insert = payments.insert().values(charge=charge, **order.model_dump())
    return int((await db.execute(insert.returning(payments.c.id))).scalar_one())
