"""A typed service that uses every supported type, and a topic and a timer."""

from dataclasses import dataclass
from enum import Enum, IntEnum
from typing import Annotated, Literal

from msgspec import field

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
    query,
    timer,
)

Name = Annotated[str, Meta(pattern="^[a-z]+$", max_length=16, description="In small letters.")]


class Colour(Enum):
    RED = "red"
    GREEN = "green"


class Size(IntEnum):
    SMALL = 1
    LARGE = 2


class Circle(Record, tag="circle"):
    radius: Annotated[int, Meta(gt=0, le=1000)]


class Square(Record, tag="square"):
    side: Annotated[int, Meta(ge=-10, lt=1000, multiple_of=5)] = 5


@dataclass(frozen=True, slots=True)
class Place:
    town: str
    floor: int = 0


class Item(Record):
    """Something that is registered."""

    count: int
    is_new: bool = True
    label: Annotated[str, Meta(min_length=1, max_length=8)] | None = None
    seal: Annotated[bytes, Meta(max_length=4)] = b""
    colour: Colour = Colour.RED
    size: Size = Size.SMALL
    grade: Literal["a", "b", 3] = "a"
    code: int | str = 0
    parts: Annotated[list[int], Meta(max_length=3)] = field(default_factory=list)
    words: tuple[str, ...] = ()
    pair: tuple[int, str] = (0, "")
    stock: Annotated[dict[Name, list[bool]], Meta(max_length=3)] = field(default_factory=dict)
    shape: Circle | Square | None = None
    place: Place = Place("here")


class Registry(Service):
    """Items with names."""

    items = Table[str, Item]()
    changes = Topic[Item | None]()

    @operation
    def register(self, ctx: Context, name: Name, item: Item, seconds: int | None = None) -> Item:
        """Registers an item, for ever or for some seconds."""
        self.items.put(ctx, name, item)
        self.changes.emit(ctx, name, item)
        if seconds is not None:
            self.expire.schedule(ctx, ctx.time_ns + seconds * 10**9, name)
        return item

    @operation
    def remove(self, ctx: Context, name: Name) -> None:
        if not self.items.delete(ctx, name):
            raise ApplicationError("unknown", f"{name} is not registered")
        self.changes.emit(ctx, name, None)

    @operation(role="keeper")
    def audit(self, ctx: Context) -> int:
        return self.items.count(ctx)

    @query
    def find(self, ctx: ReadContext, name: Name) -> Item | None:
        return self.items.get(ctx, name)

    @query
    def names(self, ctx: ReadContext, limit: int = 10) -> list[str]:
        return [name for name, _ in self.items.items(ctx, limit=limit)]

    @query
    def echo(
        self, ctx: ReadContext, text: str = "", data: bytes = b"", number: int | None = None, flag: bool = False
    ) -> tuple[str, bytes, int | None, bool]:
        return text, data, number, flag

    @query
    def shapes(self, ctx: ReadContext, shapes: dict[str, Circle | Square]) -> dict[str, Circle | Square]:
        return shapes

    @timer
    def expire(self, ctx: Context, name: Name) -> None:
        if self.items.delete(ctx, name):
            self.changes.emit(ctx, name, None)
