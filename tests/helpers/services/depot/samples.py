"""Every type that a service may declare, with values at the edges of its encoding."""

from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from typing import Annotated, Any, Literal, NamedTuple, NewType
from uuid import UUID

from bft.service import Item, Meta, Opening, Page, PublicKey, Record, Sealed, places

Money = Annotated[Decimal, places(2)]
Serial = NewType("Serial", int)

DAY = date(2027, 1, 15)
NOON = datetime(2027, 1, 15, 12, tzinfo=UTC)
TAG = UUID("f81d4fae-7dec-11d0-a765-00a0c91e6bf6")


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


class Side(StrEnum):
    PORT = "port"
    BOW = "bow"


class Floor(IntEnum):
    TOP = 10
    CELLAR = -1


class Cash(Record, tag="cash"):
    amount: Money


class Cheque(Record, tag="cheque"):
    due: date
    amount: int = 0


class Label(Record, rename="camel"):
    printed_text: str
    copies: list[int] = []  # noqa: RUF012 - msgspec copies an empty default
    marks: dict[str, bool] = {}  # noqa: RUF012
    fee: Money = Decimal(1)


class Span(Record):
    low: int
    high: int

    def __post_init__(self) -> None:
        if self.low > self.high:
            raise ValueError("the ends are swapped")


@dataclass(slots=True)
class Point:
    y: int
    x: int = 0


class Sample(NamedTuple):
    declared: Any
    values: list[Any]
    is_key: bool = False  # whether a table's key may have this type


_EAST = timezone(timedelta(hours=5, minutes=30))
_DURATIONS = [timedelta(days=2, microseconds=50), timedelta(0), timedelta(seconds=-1.5), timedelta(days=999_999)]
_AMOUNTS = ["12.50", "-0", "100", "-0.01", "-12.5", "9" * 36 + ".99"]

SAMPLES = {
    "none": Sample(None, [None]),
    "bool": Sample(bool, [True, False]),
    "int": Sample(int, [120, 0, -1, -(10**20), 10**20 - 1, 10**20, 10**255], is_key=True),
    "bounded_int": Sample(Annotated[int, Meta(gt=0, le=100, multiple_of=5)], [5, 100], is_key=True),
    "new_type": Sample(Serial, [Serial(7)], is_key=True),
    "str": Sample(str, ["a/b%2F", "", "a", "a\0b", '"\\\n\x7f\u00e9\U0001fa77', "long" * 150], is_key=True),
    "bounded_str": Sample(Annotated[str, Meta(pattern="^[a-z$]+$", min_length=2, max_length=3)], ["ab"], is_key=True),
    "bytes": Sample(bytes, [b"\0\xff\xfe", b"", b"\0", b"a"]),
    "decimal": Sample(Money, [Decimal(text) for text in _AMOUNTS], is_key=True),
    "whole_decimal": Sample(Annotated[Decimal, places(0, ge=0, le=1000)], [Decimal("1E3"), Decimal(0)], is_key=True),
    "fine_decimal": Sample(Annotated[Decimal, places(18, gt=0, lt=Decimal("0.5"))], [Decimal("1E-18")], is_key=True),
    "datetime": Sample(
        datetime, [NOON, datetime(1969, 12, 31, 1, 2, 3, 4500, _EAST), datetime(1, 1, 1, tzinfo=UTC)], is_key=True
    ),
    "date": Sample(date, [DAY, date.min, date.max], is_key=True),
    "timedelta": Sample(timedelta, _DURATIONS, is_key=True),
    "uuid": Sample(UUID, [TAG, UUID(int=0), UUID(int=255)], is_key=True),
    "literal": Sample(Literal["up", "down", 3] | None, ["up", 3, None]),
    "enum": Sample(Colour, list(Colour)),
    "str_enum": Sample(Side, list(Side)),
    "int_enum": Sample(Floor, list(Floor)),
    "list": Sample(Annotated[list[int], Meta(max_length=40)], [[3, 1, 2], [], list(range(40))]),
    "list_of_scalars": Sample(list[date], [[DAY, date.max]]),
    "tuple": Sample(tuple[str, Money | None, UUID], [("a", Decimal(2), TAG), ("a", None, TAG)]),
    "open_tuple": Sample(tuple[int, ...], [(1, 2), (1,), ()]),
    "dict": Sample(Annotated[dict[str, int], Meta(max_length=3)], [{"b": 1, "\u00e9": 2, "B": 3}, {}]),
    "dict_of_scalars": Sample(dict[Side, timedelta], [dict(zip(Side, _DURATIONS, strict=False))]),
    "union": Sample(int | datetime | list[Money] | dict[str, UUID] | None, [NOON, 1, [Decimal(3)], {"a": TAG}, None]),
    "tagged_union": Sample(Cheque | Cash, [Cash(Decimal(5)), Cheque(DAY)]),
    "record": Sample(Label, [Label("a"), Label("b", [1], {"z": True, "a": False}, Decimal("0.1"))]),
    "checked_record": Sample(Span, [Span(1, 2)]),
    "dataclass": Sample(Point, [Point(1), Point(2, 3)]),
    "page": Sample(Page[date, Point], [Page([Item(DAY, Point(1))], "00")]),
    "public_key": Sample(PublicKey, [bytes(range(32))]),
    "sealed": Sample(Sealed, [Sealed(bytes(32), {"south": b"box", "north": b""})]),
    "opening": Sample(Opening, [Opening(bytes(32), '"a"')]),
}
