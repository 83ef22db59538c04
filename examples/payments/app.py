"""A payments API that charges a card, and then saves the payment or refunds it, once."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Annotated

import stripe
from fastapi import Depends, FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse
from models import Base, Order, Payment, Receipt, Reservation
from oncegate import FinalError
from oncegate.asgi import JournalMiddleware
from oncegate.journal import AsyncJournal
from sqlalchemy import delete, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine

engine = create_async_engine(os.environ["DATABASE_URL"])
# With its own pool, the journal never waits for a connection that a request's session holds.
journal_engine = create_async_engine(os.environ["DATABASE_URL"])
journal = AsyncJournal(async_sessionmaker(journal_engine))

stripe.enable_telemetry = False
provider = stripe.StripeClient(
    os.environ["STRIPE_API_KEY"],
    base_addresses={"api": os.environ["PROVIDER_URL"]},
    http_client=stripe.HTTPXClient(timeout=float(os.environ.get("PROVIDER_TIMEOUT", 10))),
)
intents = provider.v1.payment_intents
refunds = provider.v1.refunds


class Unpaid(FinalError):
    """The card was certainly not charged. `data` tells the client why."""


class Taken(FinalError):
    """A constraint has refused the row."""


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with engine.begin() as db:
        await db.run_sync(Base.metadata.create_all)
    await journal.create_tables()
    yield
    await engine.dispose()
    await journal_engine.dispose()


async def session() -> AsyncIterator[AsyncSession]:
    async with AsyncSession(engine) as db:
        yield db


app = FastAPI(lifespan=lifespan)
app.add_middleware(JournalMiddleware)


@app.post("/payments", status_code=201, response_model=Receipt)
async def pay(order: Order, request: Request) -> Receipt | JSONResponse:
    attempt = await journal.begin(request)
    try:
        await attempt.transaction("reserve", partial(reserve, order))
    except Taken:
        raise HTTPException(409, "The order is paid, or is being paid.") from None

    try:
        intent = await attempt.call("charge", partial(charge, order))
    except Unpaid as error:
        await attempt.transaction("free", partial(free, order))
        attempt.start_over()
        return JSONResponse(error.data, 402)

    try:
        return await attempt.transaction("save", partial(save, order, intent))
    except Taken:
        await attempt.call("refund", partial(refund, intent))
        await attempt.transaction("free", partial(free, order))
        attempt.start_over()
        raise HTTPException(409, "The seat is taken, so the charge was refunded.") from None


@app.get("/payments")
async def find(reference: str, db: Annotated[AsyncSession, Depends(session)]) -> list[Receipt]:
    payments = await db.scalars(select(Payment).where(Payment.reference == reference))
    return [Receipt.model_validate(it) for it in payments]


async def reserve(order: Order, db: AsyncSession) -> None:
    await insert(Reservation(reference=order.reference), db)  # The reference is the primary key.


async def free(order: Order, db: AsyncSession) -> None:
    await db.execute(delete(Reservation).where(Reservation.reference == order.reference))


async def save(order: Order, intent: str, db: AsyncSession) -> Receipt:
    payment = Payment(reference=order.reference, cents=order.cents, seat=order.seat, charge=intent)
    await insert(payment, db)
    return Receipt.model_validate(payment)


async def insert(row: Base, db: AsyncSession) -> None:
    db.add(row)
    try:
        await db.flush()  # Otherwise the error would come after the step's function has returned.
    except IntegrityError as error:
        raise Taken(row.__tablename__) from error


async def charge(order: Order, key: str) -> str:
    try:
        intent = await confirm(order, key)
    except (stripe.CardError, stripe.InvalidRequestError) as error:
        raise Unpaid("declined", {"detail": error.user_message}) from error
    if intent.status == "requires_action":
        raise Unpaid("3-D Secure", {"intent": intent.id, "client_secret": intent.client_secret})
    if intent.status != "succeeded":  # The money may still move, so the step must stay open.
        raise RuntimeError(f"{intent.id} has the status {intent.status}")
    return intent.id


async def confirm(order: Order, key: str) -> stripe.PaymentIntent:
    if order.intent:
        intent = await intents.retrieve_async(order.intent)
        reference = getattr(intent.metadata, "order", None)
        if intent.amount != order.cents or reference != order.reference:
            raise Unpaid("mismatch", {"detail": "That payment is for another order."})
        return await intents.confirm_async(intent.id, options={"idempotency_key": key})

    return await intents.create_async(
        {
            "amount": order.cents,
            "currency": "eur",
            "payment_method": order.card,
            "metadata": {"order": order.reference},
            "confirm": True,
            "allowed_payment_method_types": ["card"],
            # After 3-D Secure, no money moves until this handler confirms again.
            "confirmation_method": "manual",
        },
        {"idempotency_key": key},
    )


async def refund(intent: str, key: str) -> str:
    refunded = await refunds.create_async({"payment_intent": intent}, {"idempotency_key": key})
    return refunded.id
