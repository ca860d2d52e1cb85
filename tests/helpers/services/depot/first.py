"""The depot's first release."""

from enum import Enum
from typing import Annotated

from bft.service import Context, Meta, ReadContext, Record, Table, Topic, operation, query

from .common import Common
from .samples import Cash


class Stage(Enum):
    STORED = "stored"
    MISLAID = "mislaid"


class Parcel(Record):
    owner: Annotated[str, Meta(max_length=8)]
    tons: Annotated[int, Meta(ge=0, le=5000)]
    stage: Stage = Stage.STORED
    payment: Cash | None = None
    note: str = ""


class Depot(Common):
    parcels = Table[int, Parcel]()
    by_owner = parcels.index(lambda parcel: parcel.owner)
    by_note = parcels.index(lambda parcel: parcel.note or None)
    fees = Table[str, int]()
    drafts = Table[str, str]()
    arrivals = Topic[Parcel]()
    rumours = Topic[int]()

    @operation
    def accept(self, ctx: Context, number: int, parcel: Parcel) -> Parcel:
        self.parcels.put(ctx, number, parcel)
        self.arrivals.emit(ctx, parcel.owner, parcel)
        return parcel

    @query
    def find(self, ctx: ReadContext, number: int) -> Parcel:
        return self.parcels.require(ctx, number)

    @operation
    def stock(self, ctx: Context, count: int) -> None:
        self.fees.put(ctx, "old", 1)
        for number in range(count):
            self.parcels.put(ctx, number, Parcel("ada", number, note="n" * (number % 3)))

    @query
    def total(self, ctx: ReadContext) -> int:
        return self.parcels.count(ctx)
