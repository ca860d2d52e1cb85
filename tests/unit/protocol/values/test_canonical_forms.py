"""Recognising a canonical call or scalar changes no result: the newest rules agree with those that convert all."""

import re
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from random import Random
from typing import Annotated, Any

import pytest

from bft.errors import ApplicationError
from bft.execution.replicated_state import ReplicatedState
from bft.governance.versions import Versions
from bft.protocol.rules.versions import NEWEST, RULES
from bft.protocol.values.codec import Codec
from bft.protocol.values.encoder import Encoder
from bft.service import Context, Record, Service, operation, places
from tests.helpers.services.depot.samples import SAMPLES

CONVERTING = max(version for version, rules in RULES.items() if not rules.recognises_canonical)
TOKEN = re.compile(rb'"(?:[^"\\]|\\.)*"|-?[0-9]+|true|false|null|[][{},]')
REPLACEMENTS = [
    *b'"12.5" "12.500" "012.50" "+12.50" "-0.00" "0.00" "1E3" "1001" "0E-18" "1E-18" "NaN" "1_0" 12.50 12 -0'.split(),
    *b'"2027-1-15" "20270115" "2027-01-15T12:00:00+00:00" "2027-01-15T12:00:00.000000Z" "2027-01-15T12:00:00"'.split(),
    *b'"2027-01-15T12:00:00.5Z" "2027-01-15t12:00:00z" "P2D" "PT172800S" "PT0.5S" "P0D" "AP/+" "AP8" "AP9="'.split(),
    *rb'"F81D4FAE-7DEC-11D0-A765-00A0C91E6BF6" "f81d4fae7dec11d0a76500a0c91e6bf6" "ab\n" "\u0061b" "\ud800"'.split(),
    *(b"", b" ", b"null", b"true", b"[]", b"{}", b"9" * 256, b"9" * 257, b'"%s.00"' % (b"9" * 37)),
]


def state_under(version: int, service: type[Service]) -> ReplicatedState:
    state = ReplicatedState(service())
    state.set_initial_versions(Versions(version, 1))
    return state


def result_of(state: ReplicatedState, call: bytes) -> bytes:
    return state.apply(call, client=b"c", client_name="ada", seq=1, time_ns=1)


def echo_service(declared: Any) -> Any:
    def echo(self, ctx: Context, given: declared, unused: int = 0) -> declared:
        return given

    return type("Echo", (Service,), {"echo": operation(echo)})


@pytest.mark.parametrize("name", SAMPLES)
def test_a_valid_or_damaged_call_has_the_same_result(name: str):
    service = echo_service(SAMPLES[name].declared)
    newest, converting = state_under(NEWEST, service), state_under(CONVERTING, service)
    chance = Random(name)
    for value in SAMPLES[name].values[:3]:
        call = service.echo.encode(value, *chance.choice([(), (1,)]))
        assert result_of(newest, call) == result_of(converting, call) != b""
        tokens = list(TOKEN.finditer(call, call.index(b":")))
        damages = [(tokens[0], replacement) for replacement in REPLACEMENTS]
        damages += [(chance.choice(tokens), chance.choice(REPLACEMENTS)) for _ in range(20)]
        for token, replacement in damages:
            damaged = call[: token.start()] + replacement + call[token.end() :]
            assert result_of(newest, damaged) == result_of(converting, damaged), damaged


def encoded_under(version: int, declared: Any, value: object) -> object:
    try:
        return Encoder(Codec(declared, "a row").declaration(1), RULES[version], "a row").encode(None, value)
    except (ApplicationError, TypeError) as error:
        return str(error)


@pytest.mark.parametrize("count", [0, 2, 6, 7, 18])
@pytest.mark.parametrize("bounds", [{}, {"gt": 0, "lt": 5}, {"ge": 0, "le": 5}, {"gt": -5, "ge": 0, "lt": 9, "le": 5}])
def test_a_decimal_at_any_edge_is_encoded_or_refused_in_the_same_way(count: int, bounds: dict[str, int]):
    declared = Annotated[Decimal, places(count, **bounds)]
    edges = [0, 5 * 10**count, -5 * 10**count, 10**38, -(10**38)]
    numbers = [Decimal(f"{edge + step}E-{count}") for edge in edges for step in (-1, 0, 1)]
    for number in (*numbers, Decimal(f"-0E-{count}"), *map(Decimal, ("1", "1E+1", "1.5", "1E-30", "NaN", "Inf"))):
        assert encoded_under(NEWEST, declared, number) == encoded_under(CONVERTING, declared, number), number


@pytest.mark.parametrize(
    "value",
    [
        *(date.min, date.max, timedelta(0), timedelta(days=-1, microseconds=1)),
        *(datetime(1, 1, 1, tzinfo=UTC), datetime(2027, 1, 1, 0, 0, 0, 500, UTC), datetime(2027, 1, 1)),  # noqa: DTZ001
        datetime(2027, 1, 1, tzinfo=timezone(timedelta(seconds=1))),
    ],
    ids=str,
)
def test_a_time_is_encoded_or_refused_in_the_same_way(value: object):
    assert encoded_under(NEWEST, type(value), value) == encoded_under(CONVERTING, type(value), value)


SEEN: list[Decimal] = []


class Watchful(Record):
    amount: Annotated[Decimal, places(2)]

    def __post_init__(self) -> None:
        SEEN.append(self.amount)


def test_a_post_init_never_sees_a_scalar_that_is_not_valid():
    """`int(Decimal("1e999999999"))` would stop the replica for hours."""
    SEEN.clear()
    state = state_under(NEWEST, echo_service(Watchful))
    assert b"bad_argument" in result_of(state, b'["echo",{"given":{"amount":"1e999999999"}}]')
    assert SEEN == []


class Priced(Record):
    amount: Annotated[Decimal, places(2)] = Decimal(0)


@pytest.mark.parametrize(("declared", "item"), [(Priced, b"{}"), (Annotated[Decimal, places(2)], b"1")])
def test_recognising_a_call_converts_no_scalar_that_it_has_not_paid_for(declared: Any, item: bytes, monkeypatch):
    """A call pays for each string, but msgspec fills in defaults, and reads a number as a decimal."""
    service = echo_service(list[declared])
    converted: list[object] = []
    monkeypatch.setattr(service.echo.arguments, "dumps_typed", converted.append)
    result_of(state_under(NEWEST, service), b'["echo",{"given":[%s,%s]}]' % (item, item))
    assert converted == []


class Document(Record, tag="document"):
    extra: dict[str, str]

    def __getattr__(self, name: str) -> object:
        return self.extra.get(name)


def test_a_tag_is_not_looked_up_as_an_attribute():
    assert encoded_under(NEWEST, Document, Document({})) == b'{"type":"document","extra":{}}'
