"""A key is completed only after its work, gets one outcome, and is freed only on proof."""

import asyncio
import concurrent.futures
import importlib.util
import logging
import sqlite3
import sys
import threading
import time
import types
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Annotated

import anyio
import httpx
import oncegate
import pytest
import sqlalchemy
from fastapi import Depends, FastAPI, Response
from fastapi.responses import StreamingResponse
from fastapi.testclient import TestClient
from harness import HERE, TIMEOUT, Cluster
from oncegate import asgi
from oncegate.asgi import IdempotencyMiddleware, Message, Receive, Scope, Send
from oncegate.journal import Journal
from oncegate.testing import AsyncInMemoryClient, InMemoryClient
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import (
    AsyncSession,
    async_scoped_session,
    async_sessionmaker,
    create_async_engine,
)
from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, Session, mapped_column


def future(action=None, *arguments):
    pending = concurrent.futures.Future()
    if action:
        getattr(pending, action)(*arguments)
    return pending


def serializer(encode):
    return types.SimpleNamespace(encode=encode, decode=lambda stored: stored)


def raising(error):
    def work(*_):
        raise error

    return work


def next_run(client, key):
    """What becomes of a retry whose work returns "again"."""
    try:
        return client.run("jobs", key, 1, lambda grant: "again")
    except Exception as error:
        return type(error).__name__


@pytest.fixture
def local_journal():
    return Journal(partial(sqlite3.connect, ":memory:"))


def load_copy(name, directory):
    if name in sys.modules:
        return sys.modules[name]
    spec = importlib.util.spec_from_file_location(name, directory / "__init__.py")
    sys.modules[name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(sys.modules[name])
    importlib.import_module(f"{name}.testing")
    return sys.modules[name]


@pytest.fixture(scope="module")
def copy():
    return load_copy("vendored", Path(oncegate.__file__).parent)


def fail(client, key, work):
    with pytest.raises(Exception) as raised:
        client.run("jobs", key, 1, work)
    return raised.value


def test_errors_of_another_copy_keep_their_meaning(copy, local_journal):
    class CopiedDecline(copy.FinalError):
        pass

    client = InMemoryClient()
    fail(client, "unsent", raising(copy.NothingSent()))
    assert next_run(client, "unsent") == "again"

    fail(client, "final", raising(CopiedDecline("no funds", {"code": 51})))
    replayed = fail(client, "final", lambda grant: "again")
    assert (type(replayed), replayed.data, replayed.replayed) == (CopiedDecline, {"code": 51}, True)

    attempt = local_journal.begin(None)
    with pytest.raises(CopiedDecline):
        attempt.call("pay", raising(CopiedDecline("no funds")))
    assert attempt.call("notify", lambda key: "sent") == "sent"


def assert_inner_errors_decide_no_outer_key(inner, outer, *errors):
    for key, error in enumerate(errors):
        work = partial(inner.run, "jobs", key, 1, raising(error))
        assert fail(outer, key, lambda grant, work=work: work()) is error
        assert next_run(outer, key) == "IndeterminateError"


def test_error_that_left_another_copy_decides_no_enclosing_key(copy):
    errors = [
        kind() for package in (oncegate, copy) for kind in (package.NothingSent, package.FinalError)
    ]
    inner = copy.testing.InMemoryClient()
    assert_inner_errors_decide_no_outer_key(inner, InMemoryClient(), *errors)


@pytest.fixture
def engine(tmp_path):
    engine = sqlalchemy.create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    yield engine
    engine.dispose()


class Base(DeclarativeBase):
    pass


class Payment(Base):
    __tablename__ = "payments"
    id: Mapped[int] = mapped_column(primary_key=True)


class Credit(MappedAsDataclass, Base):
    __tablename__ = "credits"
    id: Mapped[int] = mapped_column(primary_key=True, init=False)


def commit_credit(engine: sqlalchemy.Engine) -> Credit:
    """The commit expires the fields, and the closed session cannot load them again."""
    with Session(engine) as session:
        session.add(credit := Credit())
        session.commit()
    return credit


def count_rows(engine: sqlalchemy.Engine, table: type[Base]) -> int:
    with Session(engine) as session:
        return session.query(table).count()


@pytest.mark.parametrize("rule", ["release_on", "final_on"])
@pytest.mark.parametrize("form", ["run", "batch", "async"])
def test_detached_entity_runs_once(engine: sqlalchemy.Engine, form: str, rule: str) -> None:
    client = AsyncInMemoryClient() if form == "async" else InMemoryClient()
    options = {rule: SQLAlchemyError}

    def work(*_: object) -> Credit:
        return commit_credit(engine)

    def deliver() -> object:
        if form == "batch":
            return client.run_batch("jobs", [("k", 1)], work, **options)[0]
        with pytest.raises(Exception) as raised:
            pending = client.run("jobs", "k", 1, work, **options)
            asyncio.run(pending)
        return raised.value

    errors = [type(deliver()).__name__ for _ in range(3)]
    assert count_rows(engine, Credit) == 1
    assert errors == ["SerializationError", "IndeterminateError", "IndeterminateError"]


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.name == "oncegate"]


def protect(app, endpoint):
    client = oncegate.AsyncClient(endpoint, "dev")
    return client, IdempotencyMiddleware(app, client, caller=lambda scope: "alice")


async def post(app, key):
    transport = httpx.ASGITransport(app, raise_app_exceptions=False)
    async with httpx.AsyncClient(transport=transport, base_url="http://shop") as caller:
        return await caller.post("/pay", json={}, headers={"idempotency-key": key})


@pytest.mark.parametrize(("is_whole", "statuses"), [(True, [201, 201]), (False, [504, 409])])
def test_timeout_during_a_late_response_reports_one_outcome(proxy, key, is_whole, statuses):
    effects = []

    async def app(scope, receive, send):
        try:
            with anyio.fail_after(0):
                effects.append(key)
                await send({"type": "http.response.start", "status": 201, "headers": []})
                if not is_whole:
                    await asyncio.sleep(TIMEOUT)
                await send({"type": "http.response.body", "body": b"paid"})
        except TimeoutError:
            await Response("late", 503)(scope, receive, send)

    async def scenario():
        client, protected = protect(app, proxy.url)
        async with client:
            return [await post(protected, key) for _ in range(2)]

    responses = asyncio.run(scenario())
    assert ([it.status_code for it in responses], effects) == (statuses, [key])
    assert proxy.paths.count("/http/complete") == 1
    assert not is_whole or {it.text for it in responses} == {"paid"}


@pytest.mark.parametrize("is_late", [False, True])
def test_outer_layer_commits_the_session_of_its_task(
    cluster: Cluster, engine: sqlalchemy.Engine, key: str, is_late: bool
) -> None:
    database = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
    session = async_scoped_session(async_sessionmaker(database), asyncio.current_task)

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        session.add(Payment())
        try:
            with anyio.fail_after(0 if is_late else TIMEOUT):
                await Response("paid", 201)(scope, receive, send)
        except TimeoutError:
            await Response("late", 503)(scope, receive, send)

    client, protected = protect(app, cluster.endpoints)

    async def committing(scope: Scope, receive: Receive, send: Send) -> None:
        async def commit_and_send(message: Message) -> None:
            if message["type"] == "http.response.start":
                await session.commit()
            await send(message)

        await protected(scope, receive, commit_and_send)
        await session.remove()

    async def scenario() -> list[int]:
        async with client:
            statuses = [(await post(committing, key)).status_code for _ in range(2)]
        await database.dispose()
        return statuses

    assert asyncio.run(scenario()) == [201, 201]
    assert count_rows(engine, Payment) == 1


def respond_through_a_timeout(endpoints, key, timeout, outer_send):
    """The limit ends as the outer layer gets the response. Returns the statuses that pass it."""
    statuses = []

    async def scenario():
        expiries = []

        async def app(scope, receive, send):
            try:
                if timeout == "anyio":
                    with anyio.fail_after(TIMEOUT) as limit:
                        expiries.append(partial(setattr, limit, "deadline", 0))
                        await Response("paid", 201)(scope, receive, send)
                else:
                    async with asyncio.timeout(TIMEOUT) as limit:
                        expiries.append(partial(limit.reschedule, 0))
                        await Response("paid", 201)(scope, receive, send)
            except TimeoutError:
                await Response("late", 503)(scope, receive, send)

        async def send(message):
            if "status" in message:
                statuses.append(message["status"])
                if expiries:
                    expiries.pop()()
                await outer_send()

        async def receive():
            return {"type": "http.request", "body": b"{}"}

        client, protected = protect(app, endpoints)
        headers = [(b"idempotency-key", key.encode())]
        scope = {"type": "http", "method": "POST", "path": "/pay", "headers": headers}
        async with client:
            await protected(scope, receive, send)
        assert not asyncio.current_task().cancelling()

    asyncio.run(scenario())
    return statuses


@pytest.mark.parametrize("timeout", ["anyio", "asyncio"])
def test_timeout_waits_for_the_commit_of_an_outer_send(cluster, engine, key, timeout):
    async def commit():
        database = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
        if timeout == "anyio":
            with anyio.move_on_after(0.01):  # The layer's own limit still works.
                await anyio.sleep_forever()
        async with AsyncSession(database) as session:
            session.add(Payment())
            await session.commit()
        await database.dispose()

    assert respond_through_a_timeout(cluster.endpoints, key, timeout, commit) == [201]
    assert count_rows(engine, Payment) == 1


@pytest.mark.parametrize("timeout", ["anyio", "asyncio"])
def test_timeout_waits_for_at_most_a_lease(cluster, key, timeout, caplog, monkeypatch):
    finish_first = asgi.finish_first
    monkeypatch.setattr(asgi, "finish_first", lambda sending, _: finish_first(sending, 0.1))
    assert respond_through_a_timeout(cluster.endpoints, key, timeout, anyio.sleep_forever) == [201]
    assert any(key in it and "repair its rows" in it for it in warnings(caplog))


def test_client_that_has_left_does_not_cancel_an_outer_commit(
    cluster: Cluster, engine: sqlalchemy.Engine, key: str
) -> None:
    database = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
    session = AsyncSession(database)
    incoming: list[Message] = [{"type": "http.request", "body": b"{}"}]

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        session.add(Payment())
        await StreamingResponse([b"paid"], 201)(scope, receive, send)

    async def receive() -> Message:
        return incoming.pop() if incoming else {"type": "http.disconnect"}

    async def commit(message: Message) -> None:
        if message["type"] == "http.response.start":
            await session.commit()

    async def scenario() -> None:
        client, protected = protect(app, cluster.endpoints)
        headers = [(b"idempotency-key", key.encode())]
        scope = {"type": "http", "method": "POST", "path": "/pay", "headers": headers}
        try:
            async with client, session:
                await protected(scope, receive, commit)
        finally:
            await database.dispose()

    asyncio.run(scenario())
    assert count_rows(engine, Payment) == 1


def test_close_refuses_the_items_of_a_batch_that_have_not_begun(cluster, key):
    def work(grant, payload):
        client.close()
        return "paid"

    client = oncegate.Client(cluster.endpoints, "dev", request_timeout=TIMEOUT)
    keys = [f"{key}-{number}" for number in range(3)]
    results = client.run_batch("jobs", [(it, 1) for it in keys], work)
    assert sorted(type(it).__name__ for it in results) == [*["UnavailableError"] * 2, "str"]
    with oncegate.Client(cluster.endpoints, "dev") as other:
        assert sorted(next_run(other, it) for it in keys) == ["again", "again", "paid"]


def test_a_closed_client_serves_only_nested_runs(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        client = AsyncInMemoryClient()
        has_begun = asyncio.Event()
        may_end = asyncio.Event()

        async def work(grant: oncegate.Grant) -> int:
            has_begun.set()
            await may_end.wait()
            return await client.run("jobs", "nested", 1, lambda grant: asyncio.sleep(0.1, 7))

        earlier = asyncio.create_task(client.run("jobs", "earlier", 1, work))
        await has_begun.wait()
        closing = asyncio.create_task(client.aclose())
        await asyncio.sleep(0)
        with pytest.raises(oncegate.UnavailableError, match="closed"):
            await client.run("jobs", "later", 1, pytest.fail)
        assert not closing.done()

        may_end.set()
        await closing
        assert earlier.result() == 7

    asyncio.run(scenario())
    assert warnings(caplog) == []


def test_close_waits_for_the_report_of_a_cancelled_request(proxy, key):
    async def app(scope, receive, send):
        limit.cancel()
        await Response("paid", 201)(scope, receive, send)

    async def scenario():
        nonlocal limit
        client, protected = protect(app, proxy.url)
        with anyio.CancelScope() as limit:
            await post(protected, key)
        await client.aclose()
        assert proxy.paths == ["/http", "/http/complete"]
        assert (await post(protected, key)).status_code == 503
        async with client:
            assert (await post(protected, key)).text == "paid"

    limit = None
    asyncio.run(scenario())


def test_each_lifespan_reopens_the_client_of_the_middleware(cluster, key):
    @asynccontextmanager
    async def lifespan(app):
        yield
        await client.aclose()

    app = FastAPI(lifespan=lifespan)
    app.post("/pay")(lambda: "paid")
    client, protected = protect(app, cluster.endpoints)
    for _ in range(2):
        with TestClient(protected) as caller:
            assert caller.post("/pay", headers={"idempotency-key": key}).json() == "paid"


def test_close_waits_for_a_running_request(proxy, key):
    async def scenario():
        started = asyncio.Event()

        async def app(scope, receive, send):
            started.set()
            await asyncio.sleep(0.3)
            await Response("paid", 201)(scope, receive, send)

        client, protected = protect(app, proxy.url)
        request = asyncio.create_task(post(protected, key))
        await started.wait()
        await client.aclose()
        assert proxy.paths == ["/http", "/http/complete"]
        await request

    asyncio.run(scenario())


def test_close_waits_for_other_threads_within_its_limit(cluster, key, caplog):
    client = oncegate.Client(cluster.endpoints, "dev")
    client.run("jobs", f"{key}-own", 1, lambda grant: client.close())
    assert warnings(caplog) == []

    client = InMemoryClient()
    object.__setattr__(client._client._protocol, "request_timeout", 0.1)
    started, closed = threading.Event(), threading.Event()
    with concurrent.futures.ThreadPoolExecutor() as pool:
        running = pool.submit(client.run, "jobs", 1, 1, lambda _: started.set() or closed.wait(9))
        started.wait(TIMEOUT)
        began = time.monotonic()
        client.close()
        assert time.monotonic() - began >= 0.2
        closed.set()
        assert running.result()
    assert "still running" in warnings(caplog)[0]


def test_middleware_releases_on_the_nothing_sent_of_another_copy(cluster, copy, key):
    async def scenario():
        client, protected = protect(raising(copy.NothingSent()), cluster.endpoints)
        async with client:
            return [(await post(protected, key)).status_code for _ in range(2)]

    assert asyncio.run(scenario()) == [503, 503]


@pytest.mark.parametrize(("scope", "status", "errors"), [("request", 201, 1), ("function", 500, 0)])
def test_failed_commit_of_a_dependency(cluster, key, caplog, scope, status, errors):
    def session():
        yield Session()
        raise OSError("the commit has failed")

    app = FastAPI()
    guide = (HERE.parents[1] / "docs/guides/middleware.md").read_text()
    handler = guide.split("### Commit before")[1].split("```python")[1].split("```")[0]
    names = globals() | {"app": app, "session": session, "Annotated": Annotated, "Depends": Depends}
    exec(handler.replace("/payments", "/pay").replace('"function"', repr(scope)), names)

    async def scenario():
        client, protected = protect(app, cluster.endpoints)
        async with client:
            return [(await post(protected, key)).status_code for _ in range(2)]

    assert asyncio.run(scenario()) == [status] * 2
    logged = [it.getMessage() for it in caplog.records if it.levelno == logging.ERROR]
    assert [key in text for text in logged] == [True] * errors
