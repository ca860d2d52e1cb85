"""The depot's second release.  Version 2 makes every kind of change, and version 3 corrects its migration."""

from datetime import date
from enum import Enum
from typing import Annotated

from msgspec.structs import replace

from bft.service import Context, Meta, ReadContext, Record, Table, Topic, operation, query, retired, since

from .common import Common
from .samples import DAY, Cash, Cheque


class Stage(Enum):
    STORED = "stored"
    MISLAID = "mislaid"
    SHIPPED = "shipped"


class Parcel(Record):
    owner: Annotated[str, Meta(max_length=16), since(2, before=Meta(max_length=8))]
    tons: Annotated[int, Meta(ge=0), since(2, before=Meta(ge=0, le=5000))]
    stage: Annotated[Stage, since(2, Stage.SHIPPED), retired(2, Stage.MISLAID)] = Stage.STORED
    payment: Annotated[Cash | Annotated[Cheque, since(2)] | int | None, since(3, int)] = None
    note: Annotated[str, retired(2)] = ""
    arrival: Annotated[date | None, since(2)] = None


def _doubled(number: int, parcel: Parcel, version: int) -> Parcel:
    if version == 2 and parcel.note == "fragile":
        raise ValueError("this row stays behind until version 3")
    if parcel.note == "stolen":
        return replace(parcel, owner="thief")  # a migration must not change an indexed value
    return replace(parcel, tons=2 * parcel.tons, arrival=DAY)


class Depot(Common):
    version = 3
    parcels = Table[int, Parcel]()
    by_owner = parcels.index(lambda parcel: parcel.owner)
    by_note = parcels.index(lambda parcel: parcel.note or None, retired=2)
    by_tons = parcels.index(lambda parcel: parcel.tons, unique=True, since=2)
    doubling = parcels.migration(_doubled, since=2)
    clearing = parcels.migration(lambda number, parcel, version: replace(parcel, note=""), since=3)
    fees = Table[str, int]()
    in_cents = fees.migration(lambda name, fee, version: 100 * fee, since=2)
    drafts = Table[str, str](retired=2)
    arrivals = Topic[Parcel]()
    rumours = Topic[int](retired=2)

    @operation
    def accept(self, ctx: Context, number: int, parcel: Parcel) -> Parcel:
        self.parcels.put(ctx, number, parcel)
        self.arrivals.emit(ctx, parcel.owner, parcel)
        return parcel

    @query
    def find(self, ctx: ReadContext, number: int) -> Parcel:
        return self.parcels.require(ctx, number)

    @operation(retired=2)
    def stock(self, ctx: Context, count: int) -> None:
        self.fees.put(ctx, "old", 1)
        for number in range(count):
            self.parcels.put(ctx, number, Parcel("ada", number, note="n" * (number % 3)))

    @query(retired=3)
    def total(self, ctx: ReadContext) -> int:
        return self.parcels.count(ctx)

    @operation(since=2)
    def discard(self, ctx: Context, number: int) -> bool:
        return self.parcels.delete(ctx, number)

    @query(since=2)
    def heaviest(self, ctx: ReadContext) -> list[int]:
        return [parcel.tons for _, parcel in self.by_tons.items(ctx, limit=3, reverse=True)]
