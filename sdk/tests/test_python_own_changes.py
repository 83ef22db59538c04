"""Only a work's own SQLAlchemy changes can leave its outcome unknown, never its caller's."""

import asyncio
import contextvars
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Annotated

import gevent
import oncegate
import pytest
from fastapi import Depends, FastAPI
from fastapi.testclient import TestClient
from sqlalchemy import JSON, ForeignKey, create_engine, event
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    mapped_column,
    relationship,
    selectinload,
)
from sqlalchemy.orm.attributes import flag_dirty
from test_python_guarantee import next_run


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)


class Customer(Base):
    __tablename__ = "customers"
    card: Mapped[str] = mapped_column(default="visa")
    last_seen: Mapped[int] = mapped_column(default=0)
    notes: Mapped[dict] = mapped_column(MutableDict.as_mutable(JSON), default=dict)


class Order(Base):
    __tablename__ = "orders"
    customer_id: Mapped[int] = mapped_column(ForeignKey("customers.id"))
    customer: Mapped[Customer] = relationship(backref="orders")
    payments: Mapped[list["Payment"]] = relationship(back_populates="order")


class Payment(Base):
    __tablename__ = "payments"
    order_id: Mapped[int | None] = mapped_column(ForeignKey("orders.id"))
    order: Mapped[Order | None] = relationship(back_populates="payments")


@pytest.fixture
def client(cluster):
    with oncegate.Client(cluster.endpoints, "dev") as client:
        yield client


@pytest.fixture
def engine(client, tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    with Session(engine) as db:
        db.add_all([Order(customer=Customer(), payments=[Payment()]) for _ in range(3)])
        db.commit()
    yield engine
    engine.dispose()


def in_fastapi(engine, dependency, handler):
    """FastAPI runs the dependency in another context, which the handler does not inherit."""

    def load():
        with Session(engine) as db:
            user, payment = db.get(Customer, 1), db.get(Payment, 1)
            dependency(user)
            yield db, user, payment

    app = FastAPI()

    @app.post("/")
    def pay(loaded: Annotated[tuple, Depends(load)]):
        return handler(*loaded)

    return TestClient(app).post("/").json()


def see(user):
    user.last_seen = 1


@pytest.mark.parametrize("autoflush", [True, False])
@pytest.mark.parametrize("is_bound", [True, False])
def test_lazy_loads_complete(client, engine, key, autoflush, is_bound):
    with (
        engine.connect() as connection,
        Session(connection if is_bound else engine, autoflush=autoflush) as db,
    ):
        for order in db.query(Order).options(selectinload(Order.payments)).all():
            db.add(Payment(order=order))
            card = client.run("jobs", f"{key}{order.id}", 1, lambda _, it=order: it.customer.card)
            assert card == next_run(client, f"{key}{order.id}") == "visa"
        db.commit()
        assert db.query(Payment).count() == 6


def test_the_listeners_of_the_callers_flush_complete(client, engine, key):
    with Session(engine) as db:
        order = db.get(Order, 1)
        event.listen(db, "before_flush", lambda *_: db.add(Payment()), once=True)
        event.listen(db, "after_flush_postexec", lambda *_: db.add(Payment()), once=True)
        db.add(Payment(order=order))
        assert client.run("jobs", key, 1, lambda _: order.customer.card) == "visa"


def test_the_changes_of_a_dependency_and_its_handler_complete(client, engine, key):
    def handler(db, user, payment):
        db.delete(payment)
        return client.run("jobs", key, 1, lambda _: len(user.orders))

    assert in_fastapi(engine, see, handler) == 1


def test_the_changes_of_the_caller_and_of_other_tasks_complete(cluster, engine, key):
    async def scenario():
        database = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
        has_begun, may_end = asyncio.Event(), asyncio.Event()

        async def work(grant):
            card = await db.run_sync(lambda _: order.customer.card)
            has_begun.set()
            await may_end.wait()
            return card

        client = oncegate.AsyncClient(cluster.endpoints, "dev")
        async with client, AsyncSession(database) as db:
            order = await db.get(Order, 1)
            db.add(Payment(order=order))
            running = asyncio.create_task(client.run("jobs", key, 1, work))
            await has_begun.wait()
            db.add(Payment())
            may_end.set()
            assert await running == "visa"
        await database.dispose()

    asyncio.run(scenario())


WRITES = {
    "set": lambda db, user, payment: setattr(user, "card", "amex"),
    "set and flushed": lambda db, user, payment: setattr(user, "card", "amex") or db.flush(),
    "mutated": lambda db, user, payment: user.notes.update(paid=True),
    "appended": lambda db, user, payment: user.orders[0].payments.append(Payment()),
    "removed": lambda db, user, payment: user.orders[0].payments.clear(),
    "deleted": lambda db, user, payment: db.delete(db.get(Payment, 2)),
    "deleted and flushed": lambda db, user, payment: db.delete(payment) or db.flush(),
    "bulk objects": lambda db, user, payment: db.bulk_save_objects([Payment()]),
    "bulk after a flush": lambda db, user, payment: db.flush() or db.bulk_save_objects([Payment()]),
    "bulk mappings": lambda db, user, payment: db.bulk_update_mappings(
        Customer, [{"id": 1, "card": "amex"}]
    ),
}


@pytest.mark.parametrize("dependency", [see, id], ids=["changed", "loaded"])
@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_write_to_a_dependencys_session_needs_a_commit(client, engine, key, write, dependency):
    def forgetting(db, *loaded):
        return client.run("jobs", key, 1, lambda _: write(db, *loaded))

    def committing(db, *loaded):
        return client.run("jobs", key + "a", 1, lambda _: write(db, *loaded) or db.commit() or 7)

    with pytest.raises(oncegate.UncommittedError):
        in_fastapi(engine, dependency, forgetting)
    assert next_run(client, key) == "IndeterminateError"
    assert in_fastapi(engine, dependency, committing) == 7


@pytest.mark.parametrize("name", ["set", "bulk objects"])
def test_an_async_write_needs_a_commit(cluster, engine, key, name):
    async def scenario():
        database = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
        client = oncegate.AsyncClient(cluster.endpoints, "dev")
        async with client, AsyncSession(database) as db:
            user = await asyncio.create_task(db.get(Customer, 1))
            with pytest.raises(oncegate.UncommittedError):
                await client.run("jobs", key, 1, lambda _: db.run_sync(WRITES[name], user, None))
        await database.dispose()

    asyncio.run(scenario())


def test_a_change_in_the_works_thread_pool_needs_a_commit(client, engine, key):
    with Session(engine) as db, ThreadPoolExecutor() as pool:
        user = db.get(Customer, 1)
        with pytest.raises(oncegate.UncommittedError):
            client.run("jobs", key, 1, lambda _: pool.submit(see, user).result())


def in_pool(change, user):
    with ThreadPoolExecutor() as pool:
        pool.submit(change, user).result()


def in_greenlet(change, user):
    gevent.spawn(change, user).get()


@pytest.mark.parametrize("spawn", [in_pool, in_greenlet])
@pytest.mark.parametrize("end", [id, Session.flush, Session.commit])
def test_a_change_elsewhere_to_what_the_work_loaded_needs_a_commit(client, engine, key, spawn, end):
    def work(grant):
        spawn(see, user := db.get(Customer, 1))
        end(db)
        return user.id

    with Session(engine) as db, suppress(oncegate.UncommittedError):
        client.run("jobs", key, 1, work)
    assert next_run(client, key) == (1 if end is Session.commit else "IndeterminateError")


def test_a_change_in_an_async_works_executor_needs_a_commit(cluster, engine, key):
    async def work(grant):
        await asyncio.get_running_loop().run_in_executor(None, see, db.get(Customer, 1))

    async def scenario():
        async with oncegate.AsyncClient(cluster.endpoints, "dev") as client:
            await client.run("jobs", key, 1, work)

    with Session(engine) as db, pytest.raises(oncegate.UncommittedError):
        asyncio.run(scenario())


@pytest.mark.parametrize("flagger", ["caller", "work"])
def test_an_outbox_row_belongs_to_whoever_flagged_its_object(client, engine, key, flagger):
    def work(grant):
        if flagger == "work":
            flag_dirty(user)
        return db.query(Payment).count()

    with Session(engine) as db, suppress(oncegate.UncommittedError):
        user = db.get(Customer, 1)
        event.listen(db, "before_flush", lambda *_: db.add(Payment()), once=True)
        if flagger == "caller":
            flag_dirty(user)
        client.run("jobs", key, 1, work)
    assert next_run(client, key) == (4 if flagger == "caller" else "IndeterminateError")


def test_a_change_in_a_session_of_a_connection_needs_a_commit(client, engine, key):
    with engine.connect() as connection, Session(connection) as db:
        user = contextvars.Context().run(db.get, Customer, 1)
        with pytest.raises(oncegate.UncommittedError):
            client.run("jobs", key, 1, lambda _: see(user))


def test_a_flush_in_an_inner_run_belongs_to_the_outer_work(client, engine, key):
    def outer(grant):
        db.add(Payment())
        assert client.run("jobs", key + "a", 1, lambda _: db.query(Payment).count()) == 4

    with Session(engine) as db, pytest.raises(oncegate.UncommittedError):
        client.run("jobs", key, 1, outer)
    assert [next_run(client, it) for it in (key, key + "a")] == ["IndeterminateError", 4]


@pytest.mark.parametrize(
    ("before", "work", "is_refused"),
    [
        ("pass", "setattr(user, 'id', 7)", True),
        ("pass", "db.delete(user) or db.query(User).count()", True),
        ("db.delete(user)", "db.query(User).count()", False),
    ],
)
def test_a_session_from_before_the_first_client(cluster, key, before, work, is_refused):
    program = f"""if True:
        import sys, oncegate
        from sqlalchemy import create_engine, orm

        class Base(orm.DeclarativeBase):
            id: orm.Mapped[int] = orm.mapped_column(primary_key=True)

        class User(Base):
            __tablename__ = "users"

        Base.metadata.create_all(engine := create_engine("sqlite://"))
        db = orm.Session(engine, autoflush=False)
        db.add(user := User())
        db.flush()
        {before}
        with oncegate.Client(sys.argv[1], "dev") as client:
            client.run("jobs", sys.argv[2], 1, lambda grant: {work})
    """
    command = [sys.executable, "-c", program, cluster.endpoints[0], key]
    result = subprocess.run(command, capture_output=True, text=True)
    assert "UncommittedError" in result.stderr if is_refused else result.returncode == 0
