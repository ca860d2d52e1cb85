"""A service that spreadsheets are loaded into and exported from."""

from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Literal

from bft.service import ApplicationError, Context, Meta, ReadContext, Record, Service, Table, operation, places, query

Price = Annotated[Decimal, places(2)]
Weight = Annotated[Decimal, places(3)]


class Article(Record):
    number: str
    unit_price: Price
    count: int
    weight: Weight | None
    is_sold: bool
    day: date | None
    seen: datetime | None
    keeps: timedelta | None
    grade: Literal["new", "-used"]
    note: str | None
    sizes: list[int]
    photo: bytes


class Stockroom(Service):
    articles = Table[str, Article]()
    moves = Table[int, str]()  # every executed move, in the order of execution

    @operation
    def add(
        self,
        ctx: Context,
        *,
        number: Annotated[str, Meta(min_length=1)],
        unit_price: Price,
        count: int = 1,
        weight: Weight | None = None,
        is_sold: bool = False,
        day: date | None = None,
        seen: datetime | None = None,
        keeps: timedelta | None = None,
        grade: Literal["new", "-used"] = "new",
        note: str | None = None,
        sizes: tuple[int, ...] = (),
        photo: bytes = b"",
    ) -> None:
        row = Article(number, unit_price, count, weight, is_sold, day, seen, keeps, grade, note, list(sizes), photo)
        self.articles.put(ctx, number, row)

    @operation
    def move(self, ctx: Context, item: str, count: int) -> None:
        if count < 0:
            raise ApplicationError("negative", "the count is negative")
        self.moves.put(ctx, ctx.offset, item)

    @operation(idempotency_key="item")
    def move_once(self, ctx: Context, item: str, count: int) -> None:
        self.move(ctx, item, count)

    @query
    def moved(self, ctx: ReadContext) -> int:
        return self.moves.count(ctx)
