"""A date, a duration, a UUID and a decimal each have one encoding, and sort as keys."""

import decimal
import json
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft.client.typed.interface import Interface
from bft.service import ApplicationError
from bft.testing import DeclarationsDiffer, ServiceHarness, check_declarations
from tests.unit.service.versioned import release

MONEY = "Annotated[Decimal, places(2)]"
COINS = "Annotated[Decimal, places(18)]"
OLD_ZONE = timezone(timedelta(minutes=19, seconds=32))
VALUES = {
    "datetime": st.datetimes(timezones=st.just(UTC)),
    "date": st.dates(),
    "timedelta": st.timedeltas(),
    "UUID": st.uuids(),
    COINS: st.integers(1 - 10**38, 10**38 - 1).map(lambda whole: Decimal(f"{whole}e-18")),
}


def shop_of(declared: str, **more: Any) -> tuple[ServiceHarness, Any]:
    service = release(declared, **more).Shop
    harness = ServiceHarness(service())
    return harness, harness.service(service)


def as_gateway_sends(declared: str, text: object) -> object:
    interface = msgspec.json.decode(release(declared).Shop.describe(1, documented=True), type=Interface)
    return json.loads(interface.encode("put", {"row": text}))[1]["row"]


@pytest.mark.parametrize(
    ("declared", "value", "text"),
    [
        ("datetime", datetime(2026, 3, 1, 12, 30, tzinfo=timezone(timedelta(hours=2))), "2026-03-01T10:30:00Z"),
        ("datetime", datetime(1930, 1, 1, 12, 0, 0, 500, tzinfo=OLD_ZONE), "1930-01-01T11:40:28.000500Z"),
        ("date", date(5, 1, 2), "0005-01-02"),
        ("timedelta", timedelta(days=-1, microseconds=1), "-PT86399.999999S"),
        ("UUID", UUID(int=255), "00000000-0000-0000-0000-0000000000ff"),
        (MONEY, Decimal("1E+2"), "100.00"),
        (MONEY, Decimal("-0"), "0.00"),
        (COINS, Decimal("1e-18"), "0.000000000000000001"),
        (f"dict[str, tuple[int, list[{MONEY} | None]]]", {"a": (1, [None, Decimal(1)])}, {"a": [1, [None, "1.00"]]}),
    ],
)
def test_a_scalar_has_the_same_encoding_in_calls_and_results(declared, value, text):
    harness, shop = shop_of(declared)
    shop.put(value)
    assert json.loads(shop.put.encode(value))[1]["row"] == text
    assert json.loads(harness.query(shop.get.encode())) == [text]
    assert shop.get() == [value]


@pytest.mark.parametrize(
    ("declared", "sent", "canonical"),
    [
        ("datetime", "2026-12-31T23:59:59.999999999Z", "2026-12-31T23:59:59.999999Z"),
        ("datetime", "2026-03-01t12:30:00.000-01:30", "2026-03-01T14:00:00Z"),
        ("timedelta", "P1DT1H1M1.5S", "PT90061.500000S"),
        ("UUID", "00000000-0000-0000-0000-0000000000FF", "00000000-0000-0000-0000-0000000000ff"),
        (MONEY, "07.500", "7.50"),
    ],
)
def test_the_gateway_normalizes_scalars_while_replicas_accept_only_the_canonical_form(declared, sent, canonical):
    assert as_gateway_sends(declared, sent) == canonical
    with pytest.raises(ApplicationError, match="canonical JSON"):
        shop_of(declared)[0].call(b'["put",{"row":"%s"}]' % sent.encode())


@pytest.mark.parametrize(
    ("declared", "sent"),
    [
        *[("datetime", each) for each in ("2026-03-01T12:30:00", "2026-03-01T24:00:00Z", "2016-12-31T23:59:60Z")],
        *[("datetime", each) for each in ("0001-01-01T00:00:00+01:00", "2026-03-01T12:30:00Z\n", 1_800_000_000)],
        *[("date", each) for each in ("2026-02-30", "20260301", "٢٠٢٦-03-01")],
        *[("timedelta", each) for each in ("P", "PT", "P1M", "P99999999999999D")],
        ("UUID", "0" * 32),
        *[(MONEY, each) for each in ("0.001", "NaN", "1e2", "1_0", "1" * 37, 7)],
        ("Annotated[Decimal, places(2, gt=0)]", "0.00"),
    ],
)
def test_an_invalid_scalar_argument_is_rejected(declared, sent):
    with pytest.raises(ApplicationError, match=r"put\.row must be"):
        shop_of(declared)[0].call(
            json.dumps(["put", {"row": sent}], separators=(",", ":"), ensure_ascii=False).encode()
        )


@pytest.mark.parametrize(
    ("declared", "value"),
    [
        (MONEY, "Decimal(1) / 3"),
        (MONEY, "1.5"),
        ("datetime", "datetime(2026, 1, 1)"),
        ("date", "ctx.now"),
        ("UUID", "''"),
    ],
)
def test_a_service_cannot_store_an_inexact_or_ambiguous_scalar(declared, value):
    _, shop = shop_of(
        declared, more=f"@operation\ndef slip(self, ctx: Context) -> None: self.rows.put(ctx, '', {value})"
    )
    with pytest.raises(ApplicationError, match="TypeError"):
        shop.slip()


@pytest.mark.parametrize("declared", VALUES)
@given(data=st.data())
def test_scalar_keys_sort_in_value_order(declared, data):
    values = data.draw(st.lists(VALUES[declared], unique=True, max_size=6))
    more = f"""
    keyed = Table[tuple[{declared}, int], int]()
    @operation
    def order(self, ctx: Context, values: list[{declared}]) -> list[{declared}]:
        for value in values: self.keyed.put(ctx, (value, 0), 0)
        return [key[0] for key, _ in self.keyed.items(ctx)]
    """
    assert shop_of("int", more=more)[1].order(values) == sorted(values)


def test_decimal_arithmetic_is_isolated_from_the_process_and_earlier_calls():
    more = """
    @query
    def third(self, ctx: ReadContext) -> str:
        result = str(Decimal(1) / 3)
        decimal.getcontext().prec = 2
        return result
    """
    _, shop = shop_of("int", more=more)
    with decimal.localcontext(prec=5):
        assert [shop.third(), shop.third()] == ["0." + "3" * 80] * 2
        assert decimal.getcontext().prec == 5


def test_changing_the_decimal_places_is_an_incompatible_type_change():
    with pytest.raises(DeclarationsDiffer, match="at most 2 places to a decimal number with at most 18 places"):
        check_declarations(release(COINS).Shop, release(MONEY).Shop)


def test_a_new_decimal_field_costs_nothing_until_its_version_is_active():
    more = "@operation\ndef work(self, ctx: Context) -> int: self.rows.put(ctx, '', Row()); return ctx.store.work"
    _, old = shop_of("Row", types="class Row(Record): a: int = 0", more=more)
    later = f"class Row(Record): a: int = 0; b: Annotated[{MONEY}, since(2)] = Decimal(1)"
    harness, new = shop_of("Row", version=2, types=later, more=more)
    harness.version = 1
    assert new.work() == old.work()


def test_an_older_client_round_trips_a_tiny_decimal_and_an_unknown_field():
    old = release("Row", types=f"class Row(Record): a: {COINS}")
    types = f"class Row(Record): a: {COINS}; b: Annotated[date | None, since(2)] = None"
    harness, shop = shop_of("Row", version=2, types=types)
    harness.call(b'["put",{"row":{"a":"0.000000000000000001","b":"2026-03-01"}}]')
    older = harness.service(old.Shop)
    older.put(older.get()[0])
    assert (shop.get()[0].a, shop.get()[0].b) == (Decimal("1e-18"), date(2026, 3, 1))


def test_a_rejected_decimal_does_not_leak_context_flags_to_later_calls():
    more = "@query\ndef flags(self, ctx: ReadContext) -> bool: return any(decimal.getcontext().flags.values())"
    harness, shop = shop_of(MONEY, more=more)
    with pytest.raises(ApplicationError, match="must be a decimal"):
        harness.call(b'["put",{"row":"%s.%s"}]' % (b"1" * 30, b"1" * 60))
    assert not shop.flags()


def test_an_error_names_the_field_with_the_wrong_value():
    module = release("Row", types=f"class Row(Record): net: {MONEY}; tax: {MONEY}")
    with pytest.raises(ApplicationError, match="in row, in tax, expected a Decimal with at most 2 places"):
        module.Shop.put.encode(module.Row(Decimal(1), Decimal("0.195")))


def test_the_harness_keeps_its_wall_clock_and_agreed_clock_far_apart():
    harness, _ = shop_of("int")
    harness.wait(timedelta(days=1))
    assert harness.now == datetime(2027, 2, 2, tzinfo=UTC)
    assert harness.now.timestamp() * 10**9 - harness.time_ns > 10**15
