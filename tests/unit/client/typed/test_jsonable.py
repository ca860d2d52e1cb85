"""`bft.jsonable` converts results for web frameworks."""

from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum

import pytest
from msgspec.inspect import type_info

import bft
from bft.protocol.values import newer_values
from bft.service import Record


class Colour(Enum):
    RED = "red"


class Item(Record):
    price: Decimal
    colour: Colour


class Order(Record):
    items: tuple[Item, ...]
    placed: datetime
    due: date
    code: bytes


@pytest.fixture(autouse=True)
def _no_newer_version_seen(monkeypatch):
    monkeypatch.setattr(newer_values, "_outgrown", set())


def test_nested_records_keep_their_money_dates_and_bytes():
    item = Item(Decimal("12345678901234567890.10"), Colour.RED)
    order = Order((item,), datetime(2026, 3, 1, 12, 30, tzinfo=UTC), date(2026, 3, 2), b"\xff")
    items = [{"price": "12345678901234567890.10", "colour": "red"}]
    expected = {"items": items, "placed": "2026-03-01T12:30:00Z", "due": "2026-03-02", "code": "/w=="}
    assert bft.jsonable({"orders": [order, None]}) == {"orders": [expected, None]}


def test_a_record_from_a_newer_version_is_converted_as_it_was_received():
    received = {"price": "1.50", "colour": "blue", "size": 3}
    assert bft.jsonable([newer_values.from_newer(received, type_info(Item))]) == [received]
