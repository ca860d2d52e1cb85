"""A typed service that hands out every declarable type, and checks what a client sends back."""

from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Annotated, Literal
from uuid import UUID

from msgspec.structs import asdict, replace

from bft.service import ApplicationError, Context, Meta, ReadContext, Record, Service, Topic, operation, places, query

Money = Annotated[Decimal, places(2)]


class Colour(Enum):
    RED = "red"
    GREEN = "green"


class Size(IntEnum):
    SMALL = 1
    LARGE = 2


class Cash(Record, tag="cash"):
    amount: Money


class Card(Record, tag="card"):
    amount: Money


class Road(Record, tag=1):
    length: int


class Rail(Record, tag=2):
    length: int


@dataclass(frozen=True, slots=True)
class Place:
    town: str
    floor: int = 3


class Sample(Record):
    nothing: None
    flag: bool
    count: int
    bounded: Annotated[int, Meta(gt=0, le=100, multiple_of=5)]
    text: str
    word: Annotated[str, Meta(pattern="^[a-z]+$", max_length=16)]
    blob: bytes
    amount: Money
    rate: Annotated[Decimal, places(8, ge=0)]
    whole: Annotated[Decimal, places(0)]
    moment: datetime
    day: date
    term: timedelta
    serial: UUID
    colour: Colour
    size: Size
    grade: Literal["a", "b"]
    only: Literal["one"]
    mixed: Literal["a", "b", 3]
    amounts: list[Money]
    moments: list[datetime]
    colours: tuple[Colour, ...]
    gaps: list[int | None]
    span: tuple[int, int]
    row: tuple[int, Money, Place]
    prices: dict[str, Money]
    regions: dict[str, list[Place]]
    place: Place
    payment: Cash | Card
    payments: list[Cash | Card]
    route: Road | Rail
    either: int | str
    several: Money | list[Money] | Place
    maybe_amount: Money | None
    maybe_moment: datetime | None
    maybe_colour: Colour | None
    maybe_place: Place | None
    maybe_list: list[int] | None
    maybe_payment: Cash | Card | None
    maybe_either: int | str | None
    fee: Money = Decimal("1.50")
    limit: int | None = 7


LARGE = Decimal("123456789012345678901234567890123456.78")
MOMENT = datetime(2026, 3, 1, 12, 30, 59, 123456, tzinfo=UTC)
FULL = Sample(
    nothing=None,
    flag=True,
    count=2**53 - 1,
    bounded=100,
    text='"é\\\n<\U0001f600',
    word="abc",
    blob=b"\xfb\xff\x00\xfe",
    amount=LARGE,
    rate=Decimal("0.00000001"),
    whole=Decimal(1000),
    moment=MOMENT,
    day=date(2026, 3, 1),
    term=timedelta(days=400),
    serial=UUID(int=2**127 + 11),
    colour=Colour.GREEN,
    size=Size.LARGE,
    grade="b",
    only="one",
    mixed=3,
    amounts=[LARGE],
    moments=[MOMENT],
    colours=(Colour.RED,),
    gaps=[1, None],
    span=(1, 2),
    row=(1, LARGE, Place("here")),
    prices={"tea": LARGE},
    regions={"north": [Place("there")]},
    place=Place("here"),
    payment=Cash(LARGE),
    payments=[Card(LARGE), Cash(LARGE)],
    route=Road(1),
    either=5,
    several=Place("here"),
    maybe_amount=LARGE,
    maybe_moment=MOMENT,
    maybe_colour=Colour.RED,
    maybe_place=Place("here"),
    maybe_list=[1],
    maybe_payment=Card(LARGE),
    maybe_either="5",
)
EMPTY = replace(  # the values that a client may mistake for absent ones, and the other members of the unions
    FULL,
    flag=False,
    count=0,
    text="",
    blob=b"",
    amount=Decimal("-0.50"),
    rate=Decimal(0),
    moment=datetime(1970, 1, 1, tzinfo=UTC),
    term=timedelta(microseconds=-1),
    mixed="a",
    amounts=[],
    prices={},
    place=Place("", 0),
    payment=Card(LARGE),
    route=Rail(0),
    either="5",
    several=LARGE,
    maybe_amount=None,
    maybe_moment=None,
    maybe_colour=None,
    maybe_place=None,
    maybe_list=None,
    maybe_payment=None,
    maybe_either=None,
    fee=Decimal(0),
    limit=None,
)
SAMPLES = (FULL, EMPTY)


class Showroom(Service):
    sales = Topic[Money]()
    moves = Topic[Place | None]()

    @query
    def read(self, ctx: ReadContext, index: int) -> Sample:
        if not 0 <= index < len(SAMPLES):
            raise ApplicationError("sold_out", "there are no more samples")
        return SAMPLES[index]

    @operation
    def compare(self, ctx: Context, index: int, sample: Sample) -> list[str]:
        """Return the names of the fields that have changed."""
        return [name for name, value in asdict(SAMPLES[index]).items() if getattr(sample, name) != value]

    @query
    def balance(self, ctx: ReadContext) -> Money:
        return LARGE

    # No program calls these, but a result of such a type must not break the generated code.

    @query
    def opened(self, ctx: ReadContext) -> datetime | None:
        return MOMENT

    @query
    def serial(self, ctx: ReadContext) -> UUID:
        return FULL.serial

    @query
    def logo(self, ctx: ReadContext) -> bytes:
        return FULL.blob

    @query
    def route(self, ctx: ReadContext) -> Road | Rail:
        return FULL.route

    @query
    def payment(self, ctx: ReadContext) -> Cash | Card | None:
        return FULL.payment
