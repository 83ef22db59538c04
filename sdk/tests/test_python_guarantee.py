"""A key is completed only after its work, gets one outcome, and is freed only on proof."""

import asyncio
import concurrent.futures
import importlib.util
import io
import logging
import pickle
import re
import sqlite3
import subprocess
import sys
import threading
import time
import types
from collections import deque
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated

import anyio
import httpx
import oncegate
import pytest
import requests
import sqlalchemy
import stripe
from fastapi import Depends, FastAPI, Response
from fastapi.responses import StreamingResponse
from harness import HERE, TIMEOUT, Cluster
from oncegate.asgi import IdempotencyMiddleware, Message, Receive, Scope, Send
from oncegate.journal import Journal, JournalError
from oncegate.testing import AsyncInMemoryClient, InMemoryClient
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import (
    AsyncSession,
    async_scoped_session,
    async_sessionmaker,
    create_async_engine,
)
from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, Session, mapped_column

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


def generate():
    yield "paid"


async def generate_async():
    yield "paid"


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


@dataclass
class Box:
    content: object


UNFINISHED = {
    "generator": generate,
    "async generator": generate_async,
    "coroutine": lambda: asyncio.sleep(0),
    "map": lambda: map(str, [1]),
    "function": lambda: partial(str, 1),
    "future": future,
    "cancelled future": lambda: future("cancel"),
    "failed future": lambda: future("set_exception", OSError()),
    "future of a generator": lambda: future("set_result", generate()),
}
PLACES = [lambda it: it, lambda it: [1, it], lambda it: {"a": ({it},)}, lambda it: Box(deque([it]))]


@pytest.mark.parametrize("kind", UNFINISHED)
def test_unfinished_result_leaves_the_outcome_unknown(kind):
    client = InMemoryClient()
    rules = [{}, {"final_on": Exception}, {"release_on": TypeError}]
    options = [*rules, {"serializer": serializer(pickle.dumps)}]
    for key, (place, chosen) in enumerate(zip(PLACES, options, strict=True)):
        result = place(UNFINISHED[kind]())
        if kind in ("function", "map") and "serializer" in chosen:
            continue  # That serializer can store it.
        with pytest.raises(TypeError) as raised:
            client.run("jobs", key, 1, lambda grant, result=result: result, **chosen)
        assert not isinstance(raised.value, oncegate.NotReplayableError)
        assert next_run(client, key) == "IndeterminateError"


def test_unfinished_tasks_are_refused_and_an_awaited_one_is_not():
    async def scenario():
        client = AsyncInMemoryClient()

        async def work(grant, payload):
            return [asyncio.create_task(asyncio.sleep(TIMEOUT))]

        for expected in (TypeError, oncegate.IndeterminateError):
            [error] = await client.run_batch("jobs", [("a", 1)], work)
            assert isinstance(error, expected) and error.__class__ != oncegate.SerializationError
        assert await client.run("jobs", "b", 1, lambda _: asyncio.create_task(asyncio.sleep(0, 5)))

        @types.coroutine
        def legacy(grant):
            yield
            return 5

        assert await client.run("jobs", "c", 1, legacy) == 5

    asyncio.run(scenario())


@pytest.mark.parametrize("function", [generate, generate_async])
def test_generator_function_is_refused_before_its_claim(function):
    client = InMemoryClient()
    with pytest.raises(TypeError, match="generator function"):
        client.idempotent("jobs", key=lambda: "k", payload=lambda: 1)(function)()
    assert next_run(client, "k") == "again"


def test_finished_results_are_stored():
    client = InMemoryClient()
    drained = client.idempotent("jobs", key=lambda: 0, serializer=serializer(list))(generate)
    assert drained() == drained() == ["paid"]

    results = serializer(lambda futures: [it.result() for it in futures])
    client.run("jobs", 1, 1, lambda grant: [future("set_result", "paid")], serializer=results)
    client.run("jobs", 2, 1, lambda grant: {"paid"})
    client.run("jobs", 3, 1, lambda grant: {"paid": 1}.keys())
    assert [next_run(client, key) for key in (1, 2, 3)] == [["paid"]] * 3


def test_finished_work_without_a_json_form_still_completes_its_key():
    client = InMemoryClient()
    cycle = []
    cycle.append(cycle)
    cursor = sqlite3.connect(":memory:").execute("SELECT 1")
    for key, result in enumerate([future("set_result", 1), io.StringIO(), cursor, cycle, object()]):
        with pytest.raises(oncegate.SerializationError):
            client.run("jobs", key, 1, lambda grant, result=result: result)
        assert next_run(client, key) == "NotReplayableError"


class Payouts:
    def __iter__(self):
        yield "paid"


class Slotted:
    __slots__ = ("content", "unset")

    def __init__(self, content):
        self.content = content


@dataclass
class Receipt:
    id: object
    refund: object


def test_object_that_hides_unfinished_work_leaves_the_outcome_unknown():
    client = InMemoryClient()
    holder = types.SimpleNamespace
    results = [holder(id=1, items=generate()), Slotted([future()])]
    results += [holder(inner=Slotted(generate())), Receipt(1, generate()), Receipt(print, print)]
    for key, result in enumerate(results):
        with pytest.raises(TypeError, match="unfinished work"):
            client.run("jobs", key, 1, lambda grant, result=result: result)
        assert next_run(client, key) == "IndeterminateError"


def test_object_with_data_completes_its_key():
    client = InMemoryClient()
    list(drained := generate())
    results = [Receipt(1, print), {"id": 1, "refund": print}, Slotted(drained), Slotted(print)]
    results += [Slotted(future("cancel")), httpx.Response(200, content=generate())]
    results += [Payouts(), [Payouts()]]
    results += [requests.Response(), sqlalchemy.create_engine("sqlite://")]
    for key, result in enumerate(results):
        with pytest.raises(oncegate.SerializationError):
            client.run("jobs", key, 1, lambda grant, result=result: result)
        assert next_run(client, key) == "NotReplayableError"


def assert_completes_without_a_result(result: object) -> None:
    client = InMemoryClient()
    with pytest.raises(oncegate.SerializationError) as raised:
        client.run("jobs", "k", 1, lambda grant: result, release_on=Exception)
    assert raised.value.result is result
    assert next_run(client, "k") == "NotReplayableError"


def assert_is_unfinished(result: object) -> None:
    client = InMemoryClient()
    with pytest.raises(TypeError, match="unfinished work"):
        client.run("jobs", "k", 1, lambda grant: result, release_on=Exception)
    assert next_run(client, "k") == "IndeterminateError"


def test_stripe_object_completes_its_key() -> None:
    fields = {"id": "pi_1", "object": "payment_intent", "metadata": {"order": "7"}}
    intent = stripe.PaymentIntent.construct_from(fields, "sk_test_local")
    assert_completes_without_a_result(intent)
    assert_completes_without_a_result({"intents": [intent]})


def test_django_response_completes_its_key() -> None:
    program = """if True:
        import oncegate
        from django.conf import settings
        from django.http import JsonResponse
        from oncegate.testing import InMemoryClient

        settings.configure()
        client = InMemoryClient()
        for _ in range(2):
            try:
                client.run("jobs", "k", 1, lambda grant: JsonResponse({"id": 1}))
            except oncegate.OncegateError as error:
                print(type(error).__name__)
    """
    errors = subprocess.check_output([sys.executable, "-c", program], text=True)
    assert errors.split() == ["SerializationError", "NotReplayableError"]


@pytest.mark.parametrize("kind", ["function", "future", "failed future"])
def test_callback_or_future_needs_data_beside_it(kind: str) -> None:
    offer = UNFINISHED[kind]()
    assert_completes_without_a_result({"id": 1, "mail": offer})
    assert_completes_without_a_result([Receipt(1, offer)])
    assert_completes_without_a_result({"order": {"id": 1}, "mails": [offer]})
    assert_completes_without_a_result({"orders": [], "mail": offer})
    assert_completes_without_a_result(types.SimpleNamespace(id=1, mail=offer))

    assert_is_unfinished({"id": None, "charge": offer})
    assert_is_unfinished({"charges": [offer], "refunds": {"first": offer}})
    assert_is_unfinished({"first": future("set_result", 1), "others": [offer]})
    assert_is_unfinished([{"id": 1, "mail": offer}, offer])


@pytest.mark.parametrize("kind", ["generator", "coroutine", "future of a generator"])
def test_data_does_not_excuse_work_that_nothing_runs(kind: str) -> None:
    assert_is_unfinished({"id": 1, "mail": future(), "charges": UNFINISHED[kind]()})


def test_iterator_that_fails_while_it_is_drained_leaves_the_outcome_unknown():
    client = InMemoryClient()
    payments = map(raising(OSError()), [1])
    with pytest.raises(TypeError):
        client.run("jobs", "k", 1, lambda grant: payments, serializer=serializer(list))
    assert next_run(client, "k") == "IndeterminateError"


@pytest.fixture
def local_journal():
    return Journal(partial(sqlite3.connect, ":memory:"))


@pytest.mark.parametrize("kind", UNFINISHED)
def test_step_records_no_unfinished_result(local_journal, kind):
    with pytest.raises(JournalError):
        local_journal.begin(None).call("pay", lambda key: [UNFINISHED[kind]()])


def load_copy(name, directory):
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
def test_detached_entity_completes_its_key(engine: sqlalchemy.Engine, form: str, rule: str) -> None:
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
    assert errors == ["SerializationError", "NotReplayableError", "NotReplayableError"]


def test_unreadable_value_hides_no_unfinished_work(engine: sqlalchemy.Engine) -> None:
    credit = commit_credit(engine)
    assert_is_unfinished([generate(), credit])
    assert_is_unfinished([credit, generate()])
    assert_completes_without_a_result({"credit": credit, "mail": future()})


def test_only_errors_of_the_work_reach_its_rules() -> None:
    class Unprintable(Exception):
        def __str__(self) -> str:
            raise LookupError

    client = InMemoryClient()
    failing = serializer(raising(Unprintable()))
    with pytest.raises(LookupError):
        client.run("jobs", "after", 1, lambda grant: 1, serializer=failing, release_on=LookupError)
    assert next_run(client, "after") == "IndeterminateError"

    with pytest.raises(LookupError):
        client.run("jobs", "inside", 1, raising(LookupError()), release_on=LookupError)
    assert next_run(client, "inside") == "again"


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.name == "oncegate"]


def test_open_sqlalchemy_transaction_warns_once_for_each_operation(engine, caplog, key):
    client = InMemoryClient()
    insert = sqlalchemy.insert(Payment)
    with Session(engine) as session, session.begin():
        for number in range(2):
            assert client.run(f"{key} session", number, 1, lambda grant: "paid") == "paid"
    with engine.begin():
        client.run(f"{key} connection", 1, 1, lambda grant: "paid")
    with Session(engine) as session:
        client.run(f"{key} added", 1, 1, lambda grant: session.add(Payment()))
    with engine.connect() as connection:
        client.run(f"{key} inserted", 1, 1, lambda grant: connection.execute(insert).rowcount)

    async def in_async_session():
        database = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
        async with AsyncSession(database) as session, session.begin():
            await AsyncInMemoryClient().run(f"{key} async", 1, 1, lambda grant: asyncio.sleep(0))
        await database.dispose()

    asyncio.run(in_async_session())
    named = [text.split("'")[1].removeprefix(f"{key} ") for text in warnings(caplog)]
    assert named == ["session", "connection", "added", "inserted", "async"]


def test_work_that_commits_its_session_causes_no_warning(engine, caplog, key):
    def work(grant):
        session.add(payment := Payment())
        session.commit()
        return payment.id  # This read begins another transaction.

    with Session(engine) as session:
        assert [InMemoryClient().run(key, 1, 1, work) for _ in range(2)] == [1, 2]
    assert warnings(caplog) == []


def test_outer_django_block_warns_once_for_each_operation():
    program = """if True:
        from django.conf import settings
        from django.db import transaction
        from oncegate.testing import InMemoryClient

        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
        settings.configure(DATABASES={"default": database})
        client = InMemoryClient()
        client.run("inner", 1, 1, transaction.atomic(lambda grant: 1))
        with transaction.atomic():
            for key, operation in enumerate(["outer", "outer", "other"]):
                assert client.run(operation, key, 1, lambda grant: 1) == 1
    """
    log = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert re.findall("the work of '(.*?)'", log.stderr) == ["outer", "other"]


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


@pytest.mark.parametrize("interrupted", ["http.response.start", "http.response.body"])
def test_timeout_inside_an_outer_send_loses_no_message(
    cluster: Cluster, key: str, interrupted: str, caplog: pytest.LogCaptureFixture
) -> None:
    limits: list[anyio.CancelScope] = []

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        with anyio.CancelScope() as limit:
            limits.append(limit)
            await Response("paid", 201)(scope, receive, send)
        await Response("late", 503)(scope, receive, send)

    client, protected = protect(app, cluster.endpoints)

    async def slow(scope: Scope, receive: Receive, send: Send) -> None:
        async def send_late(message: Message) -> None:
            if message["type"] == interrupted:
                limits[0].cancel()
                await anyio.sleep(0)
            await send(message)

        await protected(scope, receive, send_late)

    async def scenario() -> httpx.Response:
        async with client:
            return await post(slow, key)

    response = asyncio.run(scenario())
    assert (response.status_code, response.text) == (201, "paid")
    is_logged = any(key in it and "repair its rows" in it for it in warnings(caplog))
    assert is_logged == (interrupted == "http.response.start")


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


def test_close_waits_for_the_later_chunks_of_a_batch(cluster: Cluster, key: str) -> None:
    async def scenario() -> None:
        client = oncegate.AsyncClient(cluster.endpoints, "dev", request_timeout=TIMEOUT)
        has_begun, is_at_last = asyncio.Event(), asyncio.Event()
        items = [(f"{key}-{number}", number) for number in range(257)]
        ended: list[int] = []

        async def work(grant: oncegate.Grant, number: int) -> None:
            has_begun.set()
            if number == 256:
                is_at_last.set()
                await asyncio.sleep(0.5)
            ended.append(number)

        # This run keeps the closer waiting while the batch is between its chunks.
        other = asyncio.create_task(client.run("jobs", key, 1, lambda grant: is_at_last.wait()))
        batch = asyncio.create_task(client.run_batch("jobs", items, work))
        await has_begun.wait()
        await client.aclose()
        assert len(ended) == len(items)
        await asyncio.gather(other, batch)

    asyncio.run(scenario())


def test_close_does_not_wait_for_later_work(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        client = AsyncInMemoryClient()
        started = asyncio.Queue[asyncio.Event]()

        async def work(grant: oncegate.Grant) -> None:
            started.put_nowait(may_end := asyncio.Event())
            await may_end.wait()

        earlier = asyncio.create_task(client.run("jobs", "earlier", 1, work))
        end_earlier = await started.get()
        closing = asyncio.create_task(client.aclose())
        # This run lets the background thread take up the call.
        await client.run("jobs", "short", 1, lambda grant: asyncio.sleep(0))
        later = asyncio.create_task(client.run("jobs", "later", 1, work))
        end_later = await started.get()
        assert not closing.done()

        end_earlier.set()
        await closing
        end_later.set()
        await asyncio.gather(earlier, later)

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
        async with client:
            assert (await post(protected, key)).text == "paid"

    limit = None
    asyncio.run(scenario())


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
