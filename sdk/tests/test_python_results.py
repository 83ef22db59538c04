"""A result that JSON cannot hold leaves the outcome unknown, and any other is stored."""

import asyncio
import sqlite3
import types
from dataclasses import dataclass
from datetime import timedelta
from functools import partial

import oncegate
import pydantic
import pytest
import stripe
from journal_harness import HEADER, blocked
from oncegate.journal import BlockedError, Journal
from oncegate.testing import AsyncInMemoryClient, InMemoryClient
from test_python_guarantee import future, next_run, raising, serializer


def generate():
    yield "paid"


async def generate_async():
    yield "paid"


@dataclass
class Box:
    content: object


class Login(pydantic.BaseModel):
    valid_for: timedelta = timedelta(1)
    token: pydantic.SecretStr
    extra: object = None


class Account(pydantic.BaseModel):
    logins: list[Login]


class Revealed(Login):
    @pydantic.field_serializer("token", when_used="json")
    def reveal(self, token):
        return token.get_secret_value()


class Private(pydantic.BaseModel):
    stars: str = "*" * 10
    token: pydantic.SecretStr = pydantic.Field("", exclude=True)


class Card(pydantic.BaseModel):
    key: pydantic.SecretBytes | None = None
    pin: pydantic.Secret[int] | None = None
    count: int = 1


class Hinted(pydantic.Secret[str]):
    def _display(self):
        return "ends in " + self.get_secret_value()[-1]


class Wallet(pydantic.BaseModel):
    numbers: list[Hinted]


class Envelope(pydantic.BaseModel):
    _login: Login = Login(token="hidden")

    @pydantic.model_serializer
    def with_login(self):
        return {"login": self._login}


def cycle():
    (items := []).append(items)
    return items


REFUSED = {
    "result (generator)": generate,
    "result.charge (Future)": lambda: {"id": 1, "charge": future("set_exception", OSError())},
    "result[1] (Future)": lambda: [1, future("set_result", 1)],
    "result.content.refund (partial)": lambda: Box({"id": 1, "refund": partial(str)}),
    "result.items (map)": lambda: {"id": 1, "items": map(str, [1])},
    "result.rate (float)": lambda: {"rate": float("nan")},
    "result[0][0]": cycle,
    "result (PaymentIntent)": lambda: stripe.PaymentIntent.construct_from({"id": "pi"}, "sk"),
    "result.token (SecretStr)": lambda: {"token": pydantic.SecretStr("hidden")},
    "result[0].logins[0].token is a secret": lambda: [Account(logins=[Login(token="hidden")])],
    "result.key is a secret": lambda: Card(key=b"hidden"),
    "result.pin is a secret": lambda: Card(pin=1),
    "result.numbers[0] is a secret": lambda: Wallet(numbers=["hidden"]),
    "result.login.token is a secret": Envelope,
    "result.extra (Future)": lambda: Login(token="", extra=future()),
}


@pytest.mark.parametrize("rule", ["release_on", "final_on"])
@pytest.mark.parametrize("flaw", REFUSED)
def test_the_error_names_the_member_and_reaches_no_rule(flaw, rule):
    client = InMemoryClient()
    result = REFUSED[flaw]()
    run = partial(client.run, "jobs", payload=1, **{rule: Exception})
    with pytest.raises(oncegate.SerializationError) as raised:
        run("outer", work=lambda _: run("inner", work=lambda _: result))
    assert flaw in str(raised.value) and "hidden" not in str(raised.value)
    assert raised.value.result is result
    assert not isinstance(raised.value, oncegate.NotReplayableError)
    assert [next_run(client, key) for key in ("inner", "outer")] == ["IndeterminateError"] * 2


@pytest.mark.parametrize("flaw", [it for it in REFUSED if "PaymentIntent" not in it])
def test_a_step_blocks_as_unrecordable(flaw, tmp_path):
    journal = Journal(partial(sqlite3.connect, tmp_path / "journal.db"))
    journal.create_tables()
    result = REFUSED[flaw]()
    attempt = journal.begin(HEADER)
    with pytest.raises(BlockedError) as raised:
        attempt.call("pay", lambda key: result, final_on=Exception)
    assert flaw in str(raised.value) and raised.value.result is result
    assert attempt.finish(201) == blocked("pay")


def test_results_that_json_holds_are_stored():
    client = InMemoryClient()
    drained = client.idempotent("jobs", key=lambda: "k", serializer=serializer(list))(generate)
    assert drained() == drained() == ["paid"]

    login = {"valid_for": "P1D", "extra": None}
    cases = [(None, None), ({}, {}), ({"paid": 1}.keys(), ["paid"]), ("*" * 10, "*" * 10)]
    cases += [
        (Revealed(token="t"), login | {"token": "t"}),
        (Login(token=""), login | {"token": ""}),
    ]
    cases += [(Private(token="t"), {"stars": "*" * 10})]
    for key, (result, stored) in enumerate(cases):
        client.run("jobs", key, 1, lambda grant, result=result: result)
        assert next_run(client, key) == stored


def test_the_search_for_secrets_reads_no_object_twice():
    reads = []

    class Friends(list):
        def __iter__(self):
            assert id(self) not in reads
            reads.append(id(self))
            return super().__iter__()

    class User(pydantic.BaseModel):
        friends: object = None
        blocked: object = pydantic.Field(None, exclude=True)

        @pydantic.field_serializer("friends")
        def count(self, friends):
            return len(friends)

    users = [User() for _ in range(6)]
    for user in users:
        user.friends, user.blocked = Friends(users), Friends(users)
    assert InMemoryClient().run("jobs", "k", 1, lambda grant: users[0]) == {"friends": 6}
    assert len(reads) <= len(users)


def test_a_payload_with_a_secret_keeps_its_form():
    client = InMemoryClient()
    assert client.run("jobs", "k", Login(token="t"), lambda grant: 1) == 1


def test_a_result_that_cannot_be_decoded_completes_its_key():
    client = InMemoryClient()
    broken = types.SimpleNamespace(encode=str, decode=raising(OSError()))
    with pytest.raises(oncegate.NotReplayableError) as raised:
        client.run("jobs", "k", 1, lambda grant: 7, serializer=broken)
    assert (raised.value.result, next_run(client, "k")) == (7, "7")


def test_a_serializer_that_fails_leaves_the_outcome_unknown():
    client = InMemoryClient()
    payments = map(raising(OSError()), [1])
    with pytest.raises(oncegate.SerializationError):
        client.run(
            "jobs", 1, 1, lambda _: payments, serializer=serializer(list), release_on=OSError
        )
    assert next_run(client, 1) == "IndeterminateError"


def test_an_awaitable_is_awaited_only_if_it_is_the_whole_result():
    async def scenario():
        client = AsyncInMemoryClient()

        async def work(grant, payload):
            return [asyncio.create_task(asyncio.sleep(0))]

        for expected in (oncegate.SerializationError, oncegate.IndeterminateError):
            [error] = await client.run_batch("jobs", [("a", 1)], work)
            assert isinstance(error, expected)
        assert await client.run("jobs", "b", 1, lambda _: asyncio.create_task(asyncio.sleep(0, 5)))

        @types.coroutine
        def generator_based(grant):
            yield
            return 5

        assert await client.run("jobs", "c", 1, generator_based) == 5

    asyncio.run(scenario())


@pytest.mark.parametrize("function", [generate, generate_async])
def test_generator_function_is_refused_before_its_claim(function):
    client = InMemoryClient()
    with pytest.raises(TypeError, match="generator function"):
        client.idempotent("jobs", key=lambda: "k", payload=lambda: 1)(function)()
    assert next_run(client, "k") == "again"
