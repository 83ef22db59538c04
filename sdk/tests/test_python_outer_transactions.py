"""A worker's key is completed only when no rollback can take its rows away."""

import asyncio
import subprocess
import sys
import unittest
from typing import Annotated

import oncegate
import pytest
import sqlalchemy
from fastapi import Depends, FastAPI
from fastapi.testclient import TestClient
from oncegate.testing import InMemoryClient
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from test_python_guarantee import next_run

DJANGO = """
import sys, django, oncegate
from django.conf import settings

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:", "ATOMIC_REQUESTS": True}
settings.configure(DATABASES={"default": database}, ROOT_URLCONF="__main__", ALLOWED_HOSTS=["*"])
django.setup()
from django import db, http, test, urls
from oncegate.testing import InMemoryClient

def run(key, client=oncegate.Client(sys.argv[1], "dev"), **options):
    try:
        work = db.transaction.atomic(lambda grant: "ran")
        print(client.run("jobs", sys.argv[2] + key, 1, work, **options))
    except oncegate.OncegateError as error:
        print("refused" if "outside_transaction" in str(error) else error)

def view(request):
    run("view")
    run("declared", outside_transaction=True)
    run("memory", InMemoryClient())
    return http.HttpResponse()

class Case(test.TestCase):
    def runTest(self):
        run("test")

urlpatterns = [urls.path("", view)]
test.Client().post("/")
run("view")
Case.setUpClass()
Case().debug()
"""


class Base(DeclarativeBase):
    pass


class Payment(Base):
    __tablename__ = "payments"
    id: Mapped[int] = mapped_column(primary_key=True)
    cents: Mapped[int] = mapped_column(default=0)


INSERT = sqlalchemy.insert(Payment)


@pytest.fixture
def client(cluster):
    with oncegate.Client(cluster.endpoints, "dev") as client:
        yield client


@pytest.fixture
def engine(client, tmp_path):
    engine = sqlalchemy.create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    yield engine
    engine.dispose()


@pytest.fixture
def rolled_back_session(engine):
    with engine.begin() as connection, Session(connection) as session:
        yield session


def test_atomic_requests_is_refused_before_the_claim(cluster, key):
    command = [sys.executable, "-c", DJANGO, cluster.endpoints[0], key]
    assert subprocess.check_output(command, text=True).split() == ["refused", *["ran"] * 4]


@pytest.mark.parametrize("kind", ["session", "connection"])
def test_a_sqlalchemy_block_is_refused_before_the_claim(client, engine, key, kind):
    with Session(engine) if kind == "session" else engine.connect() as holder, holder.begin():
        with pytest.raises(oncegate.OncegateError, match="outside_transaction"):
            client.run("jobs", key, 1, pytest.fail)
        with pytest.raises(oncegate.OncegateError, match="outside_transaction"):
            client.run_batch("jobs", [(key, 1)], pytest.fail)
        assert client.run("jobs", key + "a", 1, lambda _: 1, outside_transaction=True) == 1
        assert InMemoryClient().run("jobs", key, 1, lambda _: holder.execute(INSERT).rowcount) == 1
    assert next_run(client, key) == "again"


def test_a_block_refuses_its_own_task_only(cluster, engine, key):
    async def scenario():
        database = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
        client = oncegate.AsyncClient(cluster.endpoints, "dev")
        async with client, AsyncSession(database) as session, session.begin():
            with pytest.raises(oncegate.OncegateError, match="outside_transaction"):
                await client.run("jobs", key, 1, pytest.fail)
            assert await asyncio.create_task(client.run("jobs", key, 1, lambda _: 7)) == 7
            writing = client.run("jobs", key + "a", 1, lambda _: session.add(Payment()))
            with pytest.raises(oncegate.UncommittedError):
                await asyncio.create_task(writing)
        await database.dispose()

    asyncio.run(scenario())


def test_the_block_of_a_fastapi_dependency_is_refused(client, engine, key):
    def transaction():
        with Session(engine) as session, session.begin():
            yield session

    app = FastAPI()

    @app.post("/")
    def pay(db: Annotated[Session, Depends(transaction)]):
        db.get(Payment, 1)
        return client.run("jobs", key, 1, lambda grant: "paid")

    with pytest.raises(oncegate.OncegateError, match="outside_transaction"):
        TestClient(app).post("/")


WRITES = {
    "added": lambda db, payment: db.add(Payment()),
    "flushed": lambda db, payment: db.add(Payment()) or db.flush(),
    "changed": lambda db, payment: setattr(payment, "cents", 5),
    "deleted": lambda db, payment: db.delete(payment),
    "statement": lambda db, payment: db.execute(INSERT).close(),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_only_uncommitted_writes_of_the_work_are_unknown(client, engine, key, write):
    def committing(grant):
        write(db, payment)
        db.commit()
        return db.query(Payment).count() * 0  # This read begins another transaction.

    with Session(engine) as db:
        db.add(payment := Payment())
        db.commit()
        db.refresh(payment)
        with pytest.raises(oncegate.UncommittedError):
            client.run("jobs", key, 1, lambda grant: write(db, payment), release_on=Exception)
        assert next_run(client, key) == "IndeterminateError"
        db.rollback()

        db.add(Payment())  # The work's read flushes the caller's change.
        assert client.run("jobs", key + "a", 1, lambda grant: db.query(Payment).count()) == 2
        assert client.run("jobs", key + "b", 1, committing) == 0


def test_the_transactions_of_tests_are_exempt(client, engine, key, rolled_back_session):
    def save(session):
        session.add(Payment())
        session.commit()
        return "saved"

    assert client.run("jobs", key, 1, lambda grant: save(rolled_back_session)) == "saved"
    rolled_back_session.bind.rollback()

    with engine.connect() as connection:
        connection.begin()
        joined = Session(connection, join_transaction_mode="create_savepoint")
        assert client.run("jobs", key + "a", 1, lambda grant: save(joined)) == "saved"


def test_the_transaction_of_a_unittest_fixture_is_exempt(client, engine, key):
    class Case(unittest.TestCase):
        def setUp(self):
            connection = self.enterContext(engine.connect())
            connection.begin()
            self.session = self.enterContext(Session(connection))

        def save(self, grant):
            self.session.add(Payment())
            self.session.commit()

        def runTest(self):
            client.run("jobs", key, 1, self.save)

    Case().debug()
