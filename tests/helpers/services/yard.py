"""A service with tables, indexes and a migration to read, and its policy.  Recorded executions depend on it."""

from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated
from uuid import UUID

from bft.service import (
    ACT_FOR_USERS,
    ROOT,
    Context,
    Page,
    ReadContext,
    Record,
    Service,
    Table,
    operation,
    places,
    query,
)

Price = Annotated[Decimal, places(2)]
SCALARS = (Decimal("-1.50"), datetime(2026, 3, 1, tzinfo=UTC), date(2026, 3, 1), timedelta(minutes=1), UUID(int=7))
DAMAGED = 3  # the migration fails on the crate with this number


class Crate(Record):
    label: str
    price: Price
    due: date


def _relabelled(key: tuple[str, int], crate: Crate, _version: int) -> Crate:
    if key[1] == DAMAGED:
        raise ValueError("the label is unreadable")
    return Crate(crate.label.upper(), crate.price, crate.due)


class Yard(Service):
    version = 2

    crates = Table[tuple[str, int], Crate]()
    by_due = crates.index(lambda crate: (crate.due, crate.price))
    by_label = crates.index(lambda crate: crate.label, since=2)
    relabel = crates.migration(_relabelled, since=2)
    oddities = Table[tuple[Price, datetime, date, timedelta, UUID], int | None]()
    by_all = oddities.index(lambda _: (*SCALARS, b"\xff", True, None, "7"))
    unused = Table[str, int]()

    @operation
    def stock(self, ctx: Context, owner: str, count: int, label: str = "tea") -> None:
        for number in range(count):
            due = date(2026, 3, 1) + timedelta(days=number)
            self.crates.put(ctx, (owner, number), Crate(label, Decimal(number) / 2, due))
        self.oddities.put(ctx, SCALARS, None)

    @query
    def tables(self, ctx: ReadContext, limit: int = 100) -> Page[tuple[str, int], Crate]:
        return self.crates.page(ctx, limit=limit)


POLICY = (
    ("access-control",),
    *[("role", role) for role in ("analyst", "clerk", ACT_FOR_USERS)],
    ("read-table", "analyst", "*"),
    ("read-table", "clerk", "crates"),
    ("grant", "ada", "analyst"),
    ("grant", "ada", ACT_FOR_USERS),
    ("grant", "bob", ROOT),
    ("grant", "eve", "clerk"),
)
