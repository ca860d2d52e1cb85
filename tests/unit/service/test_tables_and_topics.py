"""Table and topic keys never collide, regardless of the characters that a client puts in them."""

from collections.abc import Callable, Iterator
from itertools import product
from typing import Any

import pytest

from bft.service import ApplicationError, Context, Record, Service, Table, Topic, operation
from bft.testing import ServiceHarness

HOSTILE = ["", "a", "a/", "a/b", "a%2F", "a%2Fb", "a%", "a0", "a\0", "/", "é"]


class Row(Record):
    numbers: list[int]


class Shop(Service):
    """Runs a test's function as an operation."""

    pair = Table[tuple[str, str], int]()
    pairs = Table[tuple[str, str], int]()
    numbered = Table[int, Row]()
    sales = Topic[int]()
    sales2 = Topic[int]()
    body: Callable[[Shop, Context], object]

    @operation
    def run(self, ctx: Context) -> None:
        self.result = self.body(self, ctx)


def executed(body: Callable[[Shop, Context], object]) -> tuple[Any, type[Shop]]:
    """The function's result, and a client."""
    shop = Shop()
    shop.body = body
    client = ServiceHarness(shop, checks_determinism=False).service(Shop)
    client.run()
    return shop.result, client


def numbered(body: Callable[[Table[int, Row], Context], object], keys=range(5)) -> Any:
    def fill(shop: Shop, ctx: Context) -> object:
        for key in keys:
            shop.numbered.put(ctx, key, Row([]))
        return body(shop.numbered, ctx)

    return executed(fill)[0]


def keys_of(items: Iterator[tuple[Any, object]]) -> list[Any]:
    return [key for key, _ in items]


def test_a_row_has_the_documented_key_and_bytes():
    def body(shop: Shop, ctx: Context) -> object:
        shop.pairs.put(ctx, ("a/%", "b/%"), 1)
        shop.numbered.put(ctx, -1, Row([7]))
        return dict(ctx.store.range())

    assert executed(body)[0] == {b"numbered/-99999999999999999999": b'{"numbers":[7]}', b"pairs/a%2F%25/b/%": b"1"}


def test_a_prefix_scan_returns_only_rows_with_that_prefix_and_table():
    def body(shop: Shop, ctx: Context) -> object:
        for key in product(HOSTILE, HOSTILE):
            shop.pair.put(ctx, key, 1)
            shop.pairs.put(ctx, key, 2)
        found = {first: (dict(shop.pair.items(ctx, first)), shop.pair.count(ctx, first)) for first in HOSTILE}
        return found, shop.pair.count(ctx)

    own = {first: ({(first, last): 1 for last in HOSTILE}, len(HOSTILE)) for first in HOSTILE}
    assert executed(body)[0] == (own, len(HOSTILE) ** 2)


def test_a_cursor_from_another_prefix_cannot_escape_the_requested_prefix():
    def body(shop: Shop, ctx: Context) -> object:
        for first in "abc":
            shop.pairs.put(ctx, (first, "x"), 1)
        forward = shop.pairs.items(ctx, "b", after=("a", ""))
        return keys_of(forward), keys_of(shop.pairs.items(ctx, "b", after=("d", ""), reverse=True))

    assert executed(body)[0] == ([("b", "x")], [("b", "x")])


def test_numbers_in_keys_sort_as_numbers():
    keys = [-(10**20), -10, -9, -1, 0, 9, 10, 10**20 - 1]
    assert numbered(lambda table, ctx: keys_of(table.items(ctx)), keys[::-1]) == keys


@pytest.mark.parametrize("key", [10**20, -(10**20) - 1])
def test_an_integer_key_over_20_digits_is_rejected(key):
    with pytest.raises(ApplicationError, match="at most 20 digits"):
        numbered(lambda *_: None, [key])


@pytest.mark.parametrize(("reverse", "page"), [(False, [2, 3]), (True, [0])])
def test_the_next_page_begins_after_the_last_key(reverse, page):
    assert numbered(lambda table, ctx: keys_of(table.items(ctx, after=1, limit=2, reverse=reverse))) == page


def test_a_deleted_row_is_gone():
    def body(table: Table[int, Row], ctx: Context) -> object:
        return table.delete(ctx, 1), table.delete(ctx, 1), table.has(ctx, 1), table.get(ctx, 1, "nothing")

    assert numbered(body) == (True, False, False, "nothing")


def test_every_read_returns_a_new_object():
    def body(table: Table[int, Row], ctx: Context) -> object:
        table.get(ctx, 1, Row([])).numbers.append(1)
        return table.get(ctx, 1)

    assert numbered(body) == Row([])


def test_a_row_of_the_wrong_type_is_rejected():
    with pytest.raises(ApplicationError, match="TypeError"):
        numbered(lambda table, ctx: table.put(ctx, 1, Row(["1"])))  # type: ignore[list-item]


def test_extra_fields_of_a_subclass_are_not_stored():
    class Secret(Row):
        password: str

    def body(table: Table[int, Row], ctx: Context) -> object:
        table.put(ctx, 1, Secret([], "hidden"))
        return [row for _, row in ctx.store.range()]

    assert numbered(body, []) == [b'{"numbers":[]}']


def test_reading_and_writing_a_large_row_is_charged_per_item():
    def body(table: Table[int, Row], ctx: Context) -> object:
        table.put(ctx, 1, Row([0] * 1000))
        written = ctx.store.work
        table.get(ctx, 1)
        return min(written, ctx.store.work - written)

    assert numbered(body, []) > 1000 * 48


def test_a_subscriber_receives_only_the_events_of_its_key_and_topic():
    def body(shop: Shop, ctx: Context) -> None:
        for number, key in enumerate(HOSTILE):
            shop.sales.emit(ctx, key, number)
            shop.sales2.emit(ctx, key, -1)

    sales = executed(body)[1].sales
    events = [(key, number) for number, key in enumerate(HOSTILE)]
    assert [[event[1:] for event in sales.subscribe(key)] for key in HOSTILE] == [[event] for event in events]
    assert [event[1:] for event in sales.subscribe()] == events


def test_a_subscription_in_the_harness_includes_the_events_after_its_creation():
    client = executed(lambda shop, ctx: shop.sales.emit(ctx, "a", 1))[1]
    events = client.sales.subscribe()
    client.run()
    assert len(list(events)) == 2
    client.run()
    assert len(list(events)) == 1
