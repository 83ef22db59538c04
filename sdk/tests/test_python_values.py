"""Results, payloads and exceptions in Python. They need no cluster."""

import asyncio
import enum
import json
import pickle
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, NewType, TypedDict
from uuid import UUID

import oncegate
import pydantic
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from oncegate.testing import AsyncInMemoryClient, InMemoryClient

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
Cents = NewType("Cents", Decimal)


class State(enum.Enum):
    NEW = 0
    PAID = 1


class Line(NamedTuple):
    amount: Decimal
    day: date


class Totals(TypedDict):
    amount: Decimal


@dataclass(frozen=True, slots=True)
class Receipt:
    id: UUID
    at: datetime
    state: State
    lines: list[Line]
    by_day: dict[date, tuple[Decimal, int]]
    by_number: dict[int, time]
    tags: frozenset[str]
    signature: bytes
    refund: Decimal | None


@dataclass
class Scaled:
    amount: int
    checked: bool = field(default=False, init=False)

    def __post_init__(self):
        self.amount *= 100


@dataclass
class Paid:
    id: int
    kind: Literal["paid"] = "paid"


@dataclass
class Refused:
    id: int
    kind: Literal["refused"] = "refused"


@dataclass
class Twin:
    id: int
    kind: str


class Model(pydantic.BaseModel):
    amount: Decimal = pydantic.Field(alias="Amount")
    at: datetime = pydantic.Field(default=NOON, serialization_alias="time")


class Declined(Exception):
    def __init__(self, code, *, amount):
        super().__init__(f"declined with {code}")
        self.code, self.amount, self.connection = code, amount, object()


class Expired(Declined):
    pass


class Blocked(oncegate.FinalError):
    def __init__(self, country):
        super().__init__("blocked", {"list": 7})
        self.country = country


@pytest.fixture
def client():
    return InMemoryClient()


def twice(client, result, hint=Any, **options):
    """The result of the first run and of a replay, which must be alike."""

    def work(grant) -> hint:
        return results.pop()

    results = [result]
    first, second = (client.run("jobs", "key", 1, work, **options) for _ in range(2))
    assert (first, type(first)) == (second, type(second))
    return first


def raised(client, error, key="key", **options):
    def work(grant):
        raise error

    with pytest.raises(Exception) as info:
        client.run("jobs", key, 1, work, **options)
    return info.value


AMOUNTS = st.decimals(allow_nan=False)
RECEIPTS = st.builds(
    Receipt,
    at=st.datetimes(timezones=st.sampled_from([None, UTC])),
    lines=st.lists(st.builds(Line, AMOUNTS, st.dates())),
    by_day=st.dictionaries(st.dates(), st.tuples(AMOUNTS, st.integers())),
    tags=st.frozensets(st.sampled_from(["a", "é", ""])),
    refund=st.none() | AMOUNTS,
)


@given(RECEIPTS)
@settings(max_examples=30, deadline=None, database=None, suppress_health_check=list(HealthCheck))
def test_annotated_result_keeps_its_type(receipt):
    assert twice(InMemoryClient(), receipt, Receipt) == receipt


@pytest.mark.parametrize(
    ("result", "hint"),
    [
        (Decimal("1.10"), "Decimal"),
        (Decimal(1), Annotated[Cents, "note"]),
        ({"amount": Decimal(1)}, Totals),
        (Scaled(1), Scaled),
        (Model(Amount=Decimal("1.10"), at=datetime(2031, 1, 1)), Model),
        ([Refused(1), Paid(2), None], list[Paid | Refused | None]),
        (date(2030, 1, 1), datetime | date),
    ],
)
def test_supported_annotations(client, result, hint):
    assert repr(twice(client, result, hint)) == repr(result)


@pytest.mark.parametrize(
    ("result", "hint", "expected"),
    [
        ([Decimal("1.10"), NOON, Paid(1)], Any, ["1.10", NOON.isoformat(), vars(Paid(1))]),
        (Model(Amount=1), Any, {"amount": "1", "at": "2030-01-01T12:00:00Z"}),
        ({1: (2,)}, dict[int, tuple[int]], {"1": [2]}),
        (Decimal(1), "Undefined", "1"),
        ({"other": 1}, Paid, {"other": 1}),
        (Twin(1, "paid"), Paid | Twin, {"id": 1, "kind": "paid"}),
    ],
)
def test_other_results_have_their_json_form(client, result, hint, expected):
    assert twice(client, result, hint) == expected


def test_serializers(client):
    class Complex:
        def encode(self, number):
            return [number.real, number.imag]

        def decode(self, parts):
            return complex(parts.pop(0), parts.pop())

    assert twice(client, 1 + 2j, serializer=Complex()) == 1 + 2j
    with pytest.raises(oncegate.NotReplayableError):
        twice(client, None, serializer=oncegate.TypedSerializer(Paid))
    typed = oncegate.TypedSerializer(list[Paid])
    assert twice(InMemoryClient(), [Paid(1)], serializer=typed) == [Paid(1)]
    with pytest.raises(TypeError, match="encode and decode"):
        client.run("jobs", "other", 1, pytest.fail, serializer=json)


def test_decorators_take_ordinary_values_and_report_replays(client):
    replays = []
    options = {"key": lambda order, amount: order, "on_replay": replays.append}

    @client.idempotent("jobs", **options)
    def pay(order: UUID, amount: Decimal) -> Decimal:
        return amount

    @AsyncInMemoryClient().idempotent("jobs", **options)
    async def pay_async(order: UUID, amount: Decimal) -> Decimal:
        return amount

    for call in (pay, lambda *args: asyncio.run(pay_async(*args))):
        assert call(UUID(int=1), Decimal(5)) == call(UUID(int=1), Decimal(5)) == Decimal(5)
        assert replays.pop() == Decimal(5) and not replays
        with pytest.raises(oncegate.KeyReusedError):
            call(UUID(int=1), Decimal(999))


def test_new_parameter_changes_the_default_payload(client):
    def decorate(function, **options):
        return client.idempotent("jobs", key=lambda order, *_: order, **options)(function)

    decorate(lambda order: "paid")(1)
    with pytest.raises(oncegate.KeyReusedError):
        decorate(lambda order, note="": "again")(1)
    pinned = decorate(lambda order, note="": "again", payload=lambda order, note: {"order": order})
    assert pinned(1) == "paid"


@pytest.mark.parametrize("key", [True, 1.0, b"YQ==", Decimal(1), "\ud800", None])
def test_other_key_types_are_rejected(client, key):
    with pytest.raises((TypeError, oncegate.OncegateError)):
        client.run("jobs", key, 1, pytest.fail)


def test_most_specific_rule_decides(client):
    policy = {"release_on": (Expired, OSError), "final_on": Declined}
    error = Expired(54, amount=1)
    assert raised(client, error, **policy) is raised(client, error, **policy) is error
    raised(client, oncegate.NothingSent(), final_on=Exception)
    assert isinstance(raised(client, KeyError(), **policy), KeyError)
    assert isinstance(raised(client, error, **policy), oncegate.IndeterminateError)
    assert "both" in str(raised(client, error, release_on=Declined, final_on=Declined))


def test_a_matched_error_is_a_plain_final_error_in_every_run(client):
    first = raised(client, Expired(54, amount=1), final_on=Declined)
    replayed = pickle.loads(pickle.dumps(raised(client, KeyError())))
    for error in (first, replayed):
        assert (type(error), error.type, error.data) == (oncegate.FinalError, "Expired", None)
    assert (first.replayed, replayed.replayed) == (False, True)


def test_a_subclass_of_final_error_is_rebuilt(client):
    error = raised(client, Blocked("XX"))
    replayed = raised(client, ValueError())
    assert (type(replayed), str(replayed)) == (Blocked, str(error))
    assert (replayed.data, replayed.replayed) == ({"list": 7}, True)
