"""The work of a typed service's calls agrees with the manual's limits, and does not depend on the tree's shape."""

from datetime import date
from decimal import Decimal
from typing import Annotated

import pytest

from bft.protocol.rules.limits import OPERATION_WORK_MAX
from bft.protocol.rules.versions import NEWEST
from bft.service import Context, ReadContext, Record, Service, Table, operation, places, query
from tests.helpers.execution.transcript import Transcript

ROWS = 200


class Loan(Record):
    reader: str
    title: str
    due: date
    fee: Annotated[Decimal, places(2)]
    renewals: int


LOAN = Loan("ada.lovelace", "The Analytical Engine", date(2027, 3, 1), Decimal("12.50"), 3)


class Library(Service):
    loans = Table[int, Loan]()
    by_reader = loans.index(lambda loan: loan.reader)
    notes = Table[str, int]()

    @operation
    def lend(self, ctx: Context, count: int) -> None:
        for number in range(count):
            self.loans.put(ctx, number, LOAN)

    @query
    def report(self, ctx: ReadContext, way: str) -> int:
        """Return the work of reading all loans."""
        before = ctx.store.work
        ways = {
            "index": self.by_reader.items(ctx, LOAN.reader),
            "table": self.loans.items(ctx),
            "keys": (self.loans.require(ctx, number) for number in range(ROWS)),
        }
        assert len(list(ways[way])) == ROWS
        return ctx.store.work - before

    @operation
    def scribble(self, ctx: Context, width: int) -> None:
        for number in range(400):
            self.notes.put(ctx, f"{number:03}".ljust(width, "."), 0)

    @operation
    def visit(self, ctx: Context, width: int) -> int:
        """Return the work of using keys between the notes."""
        before = ctx.store.work
        for number in range(0, 400, 40):
            key = f"{number:03}".ljust(width, "-")
            self.notes.put(ctx, key, self.notes.get(ctx, key, 0) + self.notes.count(ctx))
            self.notes.delete(ctx, key)
        return ctx.store.work - before


def opened(*calls: bytes) -> Transcript:
    script = Transcript(Library(), NEWEST)
    script.step("", script.register("ada"))
    script.send("", *calls)
    return script


def returned(script: Transcript, call: bytes) -> int:
    script.send("", call)
    return int(script.outcomes[0].results[0][1:])


@pytest.mark.parametrize("way", ["index", "table", "keys"])
def test_a_call_can_read_18000_rows_of_100_bytes(way: str):
    assert len(Library.loans.rows.canonical(LOAN)) >= 100
    work = returned(opened(Library.lend.encode(ROWS)), Library.report.encode(way))
    assert work / ROWS * 18_000 < OPERATION_WORK_MAX


def test_long_keys_nearby_throttle_a_tenant_but_add_no_work():
    even, uneven = [opened(Library.scribble.encode(width)) for width in (4, 3000)]
    assert returned(even, Library.visit.encode(5)) == returned(uneven, Library.visit.encode(5))
    assert uneven.surplus > 1.25 * even.surplus


def test_an_operation_pays_for_the_length_of_its_own_keys():
    script = opened(Library.scribble.encode(4))
    short, long = [returned(script, Library.visit.encode(width)) for width in (500, 4000)]
    assert long - short > 10 * 8 * 3500
