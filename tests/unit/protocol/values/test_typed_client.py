"""The checks that a client skips never change a call, an error or a decoded result."""

from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, StrEnum
from typing import Annotated, Any, Literal
from uuid import UUID

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from bft.protocol.values import newer_values, scalars
from bft.protocol.values.codec import Codec
from bft.protocol.values.newer_values import Unknown
from bft.service import Meta, Record, calls, places, retired, since
from tests.helpers.services.registry import Circle, Colour, Place, Size, Square
from tests.unit.protocol.values.typed_arguments import TYPES, operation_with

Money = Annotated[Decimal, places(2, ge=0)]
NOON = datetime(2027, 1, 1, 12, tzinfo=UTC)


class Bill(Record):
    amount: Money
    issued: datetime = NOON
    due: date = date(2027, 2, 1)
    reference: UUID = UUID(int=1)


class NotedBill(Bill):
    note: Annotated[str, since(2)] = ""


class Trimmed(Record):
    town: str

    def __post_init__(self) -> None:
        self.town = self.town.split()[0]


@dataclass(slots=True, kw_only=True)
class DefaultFirst:
    floor: int = 0
    town: str


class Letter(StrEnum):
    B = "b"
    A = "a"


class Disguised(Enum):
    MOMENT = NOON
    AMOUNT = Decimal("1.50")
    DATA = b"a"


def of_subclass(base: type, *arguments: object) -> object:
    return type("Subclass", (base,), {})(*arguments)


DECLARED = [
    *[declared for declared, _ in TYPES],
    *(None, bool, int, str, bytes, date, datetime, timedelta, UUID, Money, Money | int | None, date | None),
    *(Annotated[Decimal, places(0)], Annotated[Decimal, places(8)], Annotated[Decimal, places(2, gt=-1, lt=5)]),
    *(Literal[0, 1], Literal[True], Annotated[int, Meta(le=5)], Annotated[int, Meta(multiple_of=5)]),
    *(Annotated[str, Meta(max_length=1)], list[bytes], tuple[bytes, Money], dict[Letter, int], dict[str, int]),
    *(Bill, NotedBill, Trimmed, DefaultFirst),
    *[Annotated[Literal["a", "b"], mark] for mark in (since(2, "b"), retired(1, "b"), retired(2, "b"))],
    tuple[Annotated[Literal["a", "b"], since(2, "b")], NotedBill],
]
VALUES = [
    *(None, True, False, 0, 1, 5, -5, -6, 2**63, -(2**64), 10**30, 10**700, 10**5000, 1.0, 1.5, object(), time(1)),
    *("", "a", "b", "a\n", "é", "\ud800", "red", "AA==", "1.50", "2027-01-01", "PT1S", str(UUID(int=1))),
    *(b"", b"a", bytes(16), bytearray(b"a"), memoryview(b"abc"), msgspec.UNSET, msgspec.Raw(b"1")),
    *map(Decimal, ("1", "1.5", "1.50", "1.505", "0.00", "-0.00", "-0", "-1.00", "-0.99", "5.00", "1E+2", "1E-8")),
    *map(Decimal, ("NaN", "sNaN", "Inf", "9" * 38, "1" + "0" * 38, "-1" + "0" * 38, "9" * 37 + ".00")),
    *(NOON, NOON.date(), NOON.replace(tzinfo=None), NOON.replace(tzinfo=timezone(timedelta(seconds=7201)))),
    *(NOON.replace(microsecond=5000), timedelta(0), timedelta(days=-2, microseconds=10), UUID(int=2**127)),
    *(of_subclass(str, "a"), of_subclass(int, 1), of_subclass(Decimal, "1.50"), of_subclass(bytes, b"a")),
    *(of_subclass(date, 1, 1, 1), of_subclass(datetime, 1, 1, 1, 0, 0, 0, 0, UTC), of_subclass(UUID, "a" * 32)),
    *(*Colour, *Size, *Letter, *Disguised, Circle(1), Square(1), Place("a"), DefaultFirst(town="a"), Trimmed("a")),
    *([], [1, "a"], (1, 1, 1), {1, 2}, {b"\xff", b"a"}, (b"a", Decimal(1)), {}, {1: 1}, {"a\n": 1}, {"A": 1}),
    *({"b": 1, "a": 2}, dict.fromkeys(Letter, 1), {"radius": 1}, {"type": "circle", "radius": 1}),
    *({"town": "a"}, {"town": "a b"}, {"town": ""}, {"town": "", "other": 1}, {"town": "a", "other": 1}),
    *(Bill(Decimal(1)), replace(Bill(Decimal(1)), due=msgspec.UNSET)),
    *(NotedBill(Decimal(1)), NotedBill(Decimal(1), note="a")),
    *(("a", NotedBill(Decimal(1))), ("b", NotedBill(Decimal(1)))),
]


@pytest.fixture(autouse=True)
def nothing_newer_received(monkeypatch):
    monkeypatch.setattr(newer_values, "_outgrown", set())


def outcome(encode: Any, argument: object) -> object:
    try:
        return encode(argument)
    except Exception as error:  # noqa: BLE001 - any error must be the same
        return type(error), str(error)


@pytest.mark.parametrize("declared", DECLARED, ids=range(len(DECLARED)))
def test_any_argument_gives_the_same_call_or_error_as_with_full_validation(declared):
    alone = operation_with(declared)
    nested = operation_with(list[tuple[declared, Money]])  # type: ignore[valid-type]
    dated = operation_with(tuple[declared, date])  # type: ignore[valid-type]
    for value in VALUES:
        for method, argument in ((alone, value), (nested, [(value, Decimal(1))]), (dated, (value, date.min))):
            assert outcome(method.encode, argument) == outcome(method._checked_call, {"value": argument}), value


ALL_SCALARS = Codec[Any](tuple[date, datetime, timedelta, UUID, Annotated[Decimal, places(8)]], "scalars")
MOMENTS = st.datetimes(timezones=st.just(UTC))


@given(st.tuples(st.dates(), MOMENTS, st.timedeltas(), st.uuids(), st.decimals(-(10**20), 10**20, places=8)))
def test_a_client_writes_every_scalar_as_a_replica_does(value):
    assert ALL_SCALARS.dumps_typed(value) == ALL_SCALARS.dumps(value)


@pytest.mark.parametrize("record", [Bill, NotedBill])
def test_an_ordinary_record_is_sent_and_received_without_validation_in_python(record, monkeypatch):
    bill = record(Decimal("1.50"))
    method = operation_with(record)
    codec = Codec[Any](record, "a bill")
    call = method._checked_call({"value": bill})
    result = codec.dumps(bill)
    monkeypatch.delattr(calls, "encode_call")
    monkeypatch.delattr(scalars, "require_type")
    assert method.encode(bill) == call
    assert codec.receive(result) == bill


def test_a_newer_field_beside_scalars_is_sent_back():
    result = Codec(NotedBill, "a bill").dumps(NotedBill(Decimal("1.50"), note="a"))
    assert result in operation_with(Bill).encode(Codec(Bill, "a bill").receive(result))


def test_an_unknown_value_is_not_mistaken_for_a_dict():
    assert operation_with(dict[str, int] | None).encode(Unknown(5)) == b'["take",{"value":5}]'
