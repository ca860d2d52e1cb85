"""Builds typed calls. The service only calls the framework, so bft is responsible for charging all of its time."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any
from uuid import UUID

from bft.protocol.contract.canonical import DESCRIBE, dumps_in_order
from bft.service import (
    ApplicationError,
    Context,
    Meta,
    ReadContext,
    Record,
    Service,
    Table,
    Topic,
    operation,
    places,
    query,
    since,
    timer,
)
from tests.campaigns.prices.plans import Choices, Scene, one_request

_MOMENT = datetime(2027, 1, 1, 1, 1, 1, 1, UTC)
_AMOUNT = Decimal("1.25")
_IDENTIFIER = UUID(int=1)
_LONG_TEXT = "\u00e9" * 50_000


class Colour(Enum):
    RED = "r"
    GREEN = "g"


class Circle(Record, tag="c"):
    radius: Annotated[int, Meta(gt=-1, le=9, multiple_of=1)] = 0


class Square(Record, tag="s"):
    side: int = 0


@dataclass(slots=True)
class Place:
    floor: int = 0


class Value(Record):
    """Each field has many items of one type."""

    numbers: list[Annotated[int, Meta(ge=0, lt=10, multiple_of=1)]] | None = None
    choices: list[bool | int | Colour | None] | None = None
    words: list[Annotated[str, Meta(pattern="^[a-z]*$", max_length=9)]] | None = None
    blobs: list[bytes] | None = None
    lists: list[list[list[tuple[()]]]] | None = None
    shapes: list[Circle | Square | None] | None = None
    places: list[Place] | None = None
    table: dict[Annotated[str, Meta(max_length=9)], int] | None = None
    text: str | None = None
    later: Annotated[int, since(2)] = 0


class Dated(Record):
    """Like `Value`, but with the types that we encode ourselves."""

    moments: list[datetime] | None = None
    days: list[date] | None = None
    lengths: list[timedelta] | None = None
    identifiers: list[UUID] | None = None
    amounts: list[Annotated[Decimal, places(2)]] | None = None
    numbers: list[int] | None = None


class Loan(Record):
    reader: str
    due: date
    fee: Annotated[Decimal, places(2)]


_LOAN = Loan("ada", _MOMENT.date(), _AMOUNT)


class Bulk(Service):
    version = 2
    values = Table[int, Value]()
    numbers = Table[tuple[str, int, int], int]()
    news = Topic[int]()
    dated = Table[int, Dated]()
    diary = Table[tuple[datetime, UUID, Annotated[Decimal, places(2)]], int]()
    indexed = Table[int, int]()
    by_value = indexed.index(lambda row: row, unique=True)
    by_parts = indexed.index(lambda row: (row % 2, row, _MOMENT, _AMOUNT))
    loans = Table[tuple[datetime, UUID, Annotated[Decimal, places(2)]], Loan]()
    by_due = loans.index(lambda loan: loan.due)

    @operation
    def keep_dated(self, ctx: Context, value: Dated, count: int) -> None:
        for number in range(count):
            self.dated.put(ctx, number, value)
            self.dated.get(ctx, number)

    @operation
    def take(self, ctx: Context, value: Value) -> None:
        pass

    @operation
    def echo(self, ctx: Context, value: Value) -> Value:
        return value

    @operation
    def keep(self, ctx: Context, value: Value, count: int) -> None:
        for number in range(count):
            self.values.put(ctx, number, value)

    @query
    def read(self, ctx: ReadContext, count: int) -> None:
        for _ in range(count):
            self.values.get(ctx, 0)

    @query
    def read_dated(self, ctx: ReadContext, count: int) -> None:
        for _ in range(count):
            self.dated.get(ctx, 0)

    @query
    def copies(self, ctx: ReadContext, value: Value, count: int) -> list[Value]:
        return [value] * count

    @operation
    def spoil(self, ctx: Context, value: Value, count: int) -> None:
        """Each put is refused at the last field, after the others have been encoded."""
        value.text = "\ud800"
        for _ in range(count):
            _refused(self.values.put, ctx, 0, value)

    @operation
    def loop(self, ctx: Context, action: str, count: int) -> None:
        for number in range(count):
            ACTIONS[action](self, ctx, number)

    @timer
    def later(self, ctx: Context, number: int) -> None:
        pass


def _refused(function: Callable[..., object], *arguments: object) -> None:
    try:
        function(*arguments)
    except ApplicationError as error:
        if error.code == "too_much_work":
            raise


ACTIONS: dict[str, Callable[[Bulk, Context, int], object]] = {
    "insert": lambda bulk, ctx, number: bulk.numbers.put(ctx, ("a", number, 0), 0),
    "overwrite": lambda bulk, ctx, number: bulk.numbers.put(ctx, ("a", 0, 0), 0),
    "scatter": lambda bulk, ctx, number: bulk.numbers.put(ctx, ("b", number * 7919 % 10_007, 0), 0),
    "get": lambda bulk, ctx, number: bulk.numbers.get(ctx, ("a", number, 0)),
    "has": lambda bulk, ctx, number: bulk.numbers.has(ctx, ("a", number, 0)),
    "delete": lambda bulk, ctx, number: bulk.numbers.delete(ctx, ("a", number, 0)),
    "count": lambda bulk, ctx, number: bulk.numbers.count(ctx, "a", number),
    "one row": lambda bulk, ctx, number: list(bulk.numbers.items(ctx, "a", number)),
    "no rows": lambda bulk, ctx, number: list(bulk.numbers.items(ctx, "z", number)),
    "all rows": lambda bulk, ctx, number: list(bulk.numbers.items(ctx)),
    "dated key": lambda bulk, ctx, number: bulk.diary.put(ctx, (_MOMENT, _IDENTIFIER, _AMOUNT), 0),
    "dated miss": lambda bulk, ctx, number: bulk.diary.has(ctx, (_MOMENT, _IDENTIFIER, _AMOUNT)),
    "index": lambda bulk, ctx, number: bulk.indexed.put(ctx, number, number),
    "reindex": lambda bulk, ctx, number: bulk.indexed.put(ctx, -1, -1 - number),
    "same index": lambda bulk, ctx, number: bulk.indexed.put(ctx, 0, 0),
    "look up": lambda bulk, ctx, number: bulk.by_value.get(ctx, number),
    "count index": lambda bulk, ctx, number: bulk.by_parts.count(ctx, 0, start=number),
    "report": lambda bulk, ctx, number: list(bulk.by_parts.items(ctx)),
    "loans": lambda bulk, ctx, number: bulk.loans.put(ctx, (_MOMENT, _IDENTIFIER, Decimal(number)), _LOAN),
    "report of loans": lambda bulk, ctx, number: list(bulk.by_due.items(ctx)),
    "all loans": lambda bulk, ctx, number: list(bulk.loans.items(ctx)),
    "all keys": lambda bulk, ctx, number: list(ctx.store.range()),
    "page": lambda bulk, ctx, number: bulk.numbers.page(ctx, "a"),
    "page of index": lambda bulk, ctx, number: bulk.by_parts.page(ctx, 0),
    "duplicate": lambda bulk, ctx, number: _refused(bulk.indexed.put, ctx, -1, 0),
    "not found": lambda bulk, ctx, number: _refused(bulk.numbers.require, ctx, ("z", 0, 0)),
    "long key": lambda bulk, ctx, number: _refused(bulk.numbers.put, ctx, (_LONG_TEXT, 0, 0), 0),
    "long miss": lambda bulk, ctx, number: bulk.by_value.count(ctx, _LONG_TEXT),
    "emit": lambda bulk, ctx, number: bulk.news.emit(ctx, "a", number),
    "schedule": lambda bulk, ctx, number: bulk.later.schedule(ctx, 10**18 - number, number),
}


def _value(choose: Choices) -> dict[str, Any]:
    items = choose.size("items", 0, 60_000)
    fields: dict[str, Callable[[], object]] = {
        "numbers": lambda: [0] * items,
        "choices": lambda: ["g"] * items,
        "words": lambda: [""] * items,
        "blobs": lambda: [""] * items,
        "one blob": lambda: ["AAAA" * items],
        "lists": lambda: [[[[]]]] * items,
        "shapes": lambda: [{"type": "c", "radius": 0}] * items,
        "places": lambda: [{}] * items,
        "table": lambda: dict.fromkeys(sorted(map(str, range(items))), 0),
        "text": lambda: choose.pick("character", 'a1\n"\u00e9\U0001fa77') * items,
    }
    name = choose.named("field", {name: name for name in fields})
    value = {"blobs" if name == "one blob" else name: fields[name]()}
    if name != "text" and choose.flag("has an escape"):
        value["text"] = "\n"
    return value


def _dated(choose: Choices) -> dict[str, Any]:
    samples = {
        "moments": "2027-01-01T01:01:01.000001Z",
        "days": "2027-01-01",
        "lengths": choose.pick("duration", ("PT86400S", "P1D")),
        "identifiers": str(_IDENTIFIER),
        "amounts": "1.25",
        "numbers": 0,
    }
    name = choose.named("field", {name: name for name in samples})
    return {name: [samples[name]] * choose.size("items", 0, 20_000)}


def calls(choose: Choices) -> Scene:
    def call(method: str, **arguments: object) -> bytes:
        return dumps_in_order([method, arguments])

    before: list[bytes] = []
    methods = ("take", "echo", "keep", "copies", "spoil", "dated", "read", "read_dated", "loop", "other")
    method = choose.named("method", {name: name for name in methods})
    if method == "loop":
        before = [call("loop", action="insert", count=choose.size("rows", 1, 3000))]
        before += [call("loop", action=action, count=100) for action in ("index", "loans")]
        encoded = call(
            "loop",
            action=choose.named("action", {name: name for name in ACTIONS}),
            count=choose.size("count", 1, 40_000),
        )
    elif method == "read":
        before = [call("keep", value=_value(choose), count=1)]
        encoded = call("read", count=choose.size("count", 1, 40_000))
    elif method == "read_dated":
        before = [call("keep_dated", value=_dated(choose), count=1)]
        encoded = call("read_dated", count=choose.size("count", 1, 40_000))
    elif method in ("keep", "copies", "spoil"):
        encoded = call(method, value=_value(choose), count=choose.size("count", 1, 20_000))
    elif method == "dated":
        encoded = call("keep_dated", value=_dated(choose), count=choose.size("count", 0, 20_000))
        if choose.flag("is malformed at its end"):
            encoded += b" "
    elif method == "other":
        encoded = choose.pick(
            "bytes",
            (DESCRIBE, call("unknown"), call("take"), b"", call("read", count=0), b'["take",' + b"]" * 1_500_000),
        )
    else:
        encoded = call(method, value=_value(choose))
        if choose.flag("is malformed at its end"):
            encoded += b" "
    request = one_request([encoded] * choose.size("operations", 1, 1024))
    is_query = method in ("read", "copies", "other") and choose.flag("as a query")
    return Scene(Bulk(), before, request, is_query=is_query)


def calls_before_an_upgrade(choose: Choices) -> Scene:
    """The code knows a version with a new field, which is not in force yet."""
    return replace(calls(choose), service_version=1)
