"""The spellings of values that the gateway and the command line accept."""

import json
from contextlib import suppress
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft.client.typed.interface import Interface, Signature, parse_json
from bft.client.typed.spellings import VALUES_MAX
from bft.errors import ApplicationError
from bft.protocol.values.schema import SchemaWriter
from bft.service import Record, places
from tests.helpers.services.showroom import Card, Cash, Money, Sample


class Limits(Record):
    daily: list[int] | None
    total: int | None = 7


def interface_for(declared: object) -> Interface:
    arguments = {"type": "object", "properties": {"x": SchemaWriter(1).of(declared, "x")}, "required": ["x"]}
    return Interface(1, {"put": Signature(False, None, arguments, {})})


def sent(declared: object, text: str) -> Any:
    call = interface_for(declared).encode("put", parse_json(f'{{"x": {text}}}'.encode()))
    return json.loads(call)[1]["x"]


@pytest.mark.parametrize(
    ("declared", "text", "canonical"),
    [
        (Annotated[Decimal, places(8)], '"0E-8"', "0.00000000"),
        (Money, '"1E+3"', "1000.00"),
        (Money, '"+.5"', "0.50"),
        (Money, "70", "70.00"),
        (Money, "123456789012345678901234567890123456.78", "123456789012345678901234567890123456.78"),
        (int, "1.5e18", 15 * 10**17),
        (list[int | Money], "[5, 5.5]", [5, "5.50"]),
        (timedelta, '"P2W"', "PT1209600S"),
        (timedelta, '"P0Y0M1DT0,5H"', "PT88200S"),
        (timedelta, '"PT-1H-0.5S"', "-PT3600.500000S"),
        (timedelta, '"-PT-1M"', "PT60S"),
        (datetime, '"2026-03-01T12:30Z"', "2026-03-01T12:30:00Z"),
        (datetime, '"2026-03-01 12:30:01.05-0130"', "2026-03-01T14:00:01.050000Z"),
        (datetime, '"2026-03-01T12:30:00.123456789Z"', "2026-03-01T12:30:00.123456Z"),  # as in 0.2
        (UUID, f'"{UUID(int=11).hex}"', str(UUID(int=11))),
        (bytes, '"-_8"', "+/8="),
        (dict[str, tuple[str, Money]], '{"1e1": ["1e1", "1e1"]}', {"1e1": ["1e1", "10.00"]}),
        (Cash | Card | None, '{"amount": 1, "type": "cash"}', {"type": "cash", "amount": "1.00"}),
        (Limits, "{}", {"daily": None}),
    ],
)
def test_common_spellings_are_converted_to_the_canonical_form(declared, text, canonical):
    assert sent(declared, text) == canonical


@pytest.mark.parametrize(
    ("declared", "text", "reason"),
    [
        (Money, '"1E-3"', "at most 2 places"),
        (Money, "0.30000000000000004", "at most 2 places"),
        (Money, "1e999999999", "a decimal number"),
        (Money, '"1,000"', "a decimal number"),
        (Money, '"NaN"', "a decimal number"),
        (Money, "true", "a string"),
        (int, "1e999999999", "an integer"),
        (int, "1e-999999999", "an integer"),
        (int, "1.00000000000000000000000000000000001", "an integer"),
        (str, "1.5", "a string"),
        (timedelta, '"P1Y35D"', "years and months vary in length"),
        (timedelta, '"P1M"', "years and months vary in length"),
        (timedelta, '"PT0.0000000001S"', "would lose digits"),
        (timedelta, '"P99999999999999W"', "a duration"),
        (datetime, '"2026-03-01 12:30:00"', "with its zone"),
        (datetime, '"2016-12-31T23:59:60Z"', "leap second"),
        (datetime, '"2026-03-01T12:30:00.0000000001Z"', "would lose digits"),
    ],
)
def test_an_ambiguous_or_inexact_spelling_is_refused_with_the_reason(declared, text, reason):
    with pytest.raises(ApplicationError, match=f"put.x must be .*{reason}"):
        sent(declared, text)


def test_a_missing_argument_is_not_treated_as_null():
    with pytest.raises(ApplicationError):
        interface_for(int | None).encode("put", {})


def test_null_is_accepted_as_an_empty_argument_list():
    signature = Signature(True, None, {"type": "object", "properties": {}, "required": []}, {})
    assert Interface(1, {"get": signature}).encode("get", None) == b'["get",{}]'


def test_the_number_of_omitted_fields_filled_with_null_is_bounded():
    assert sent(list[Limits], json.dumps([{}] * (VALUES_MAX // 2 - 1)))
    with pytest.raises(ApplicationError, match="daily"):
        sent(list[Limits], json.dumps([{}] * (VALUES_MAX // 2)))


def test_an_exponent_too_large_for_a_decimal_is_invalid_json():
    with pytest.raises(ValueError, match="exponent"):
        parse_json(b"1e99999999999999999999")


LEAVES = st.none() | st.booleans() | st.integers() | st.floats() | st.text("0123456789PTSWE+-.:")
KEYS = st.sampled_from(["type", "amount", "town"])
SAMPLE = interface_for(Sample)


@given(st.recursive(LEAVES, lambda each: st.lists(each) | st.dictionaries(KEYS, each), max_leaves=4))
def test_arbitrary_json_never_raises_an_unexpected_exception(value):
    for name in Sample.__struct_fields__:
        with suppress(ApplicationError):
            SAMPLE.encode("put", parse_json(json.dumps({"x": {name: value}}).encode()))
