"""A history of what a typed service pays for calls in each form, for reports, and for keys in an uneven tree."""

from collections.abc import Iterator
from datetime import date
from decimal import Decimal
from typing import Annotated

from bft.service import Context, ReadContext, Record, Service, Table, operation, places, query, since
from bft.testing.harness import set_version
from tests.helpers.execution.transcript import Transcript

_POLICY = (("access-control",), ("role", "reader"), ("read-table", "reader", "*"), ("grant", "ada", "reader"))


class Fine(Record):
    due: date
    amount: Annotated[Decimal, places(2)]
    notes: list[str] = []  # noqa: RUF012 - msgspec copies an empty default
    reminders: Annotated[int, since(2)] = 0


class Fines(Service):
    version = 2
    fines = Table[str, Fine]()
    by_due = fines.index(lambda fine: fine.due)

    @operation
    def impose(self, ctx: Context, fine: Fine, count: int, width: int) -> None:
        for number in range(count):
            self.fines.put(ctx, f"{number:03}".ljust(width, "."), fine)

    @operation
    def waive(self, ctx: Context, width: int) -> int:
        self.fines.get(ctx, "007".ljust(width, "."))
        self.fines.delete(ctx, "008".ljust(width, "."))
        return len(list(self.fines.items(ctx, limit=20)))

    @query
    def first_page(self, ctx: ReadContext) -> int:
        return len(self.fines.page(ctx).items)

    @query
    def total(self, ctx: ReadContext) -> Annotated[Decimal, places(2)]:
        return sum([fine.amount for _, fine in self.by_due.items(ctx, limit=10)], Decimal(0))


def _impose(count: int, width: int, more: bytes = b',"notes":[],"reminders":0') -> bytes:
    return b'["impose",{"fine":{"due":"2027-03-01","amount":"1.50"%s},"count":%d,"width":%d}]' % (more, count, width)


def lines(version: int) -> Iterator[str]:
    script = Transcript(Fines(), version)
    script.step("sessions open", *map(script.register, ("admin", "north/admin", "ada")))
    script.step("the policy", *script.policy(*_POLICY))
    script.send("a call of the first version", _impose(12, 3, b""))
    set_version(script.state, 2)
    script.send("a call with all fields", _impose(1, 4))
    script.send("a call that leaves out defaults", _impose(1, 5, b""))
    script.send("a row with many items", _impose(1, 6, b',"notes":[%s],"reminders":0' % b",".join([b'"a\\tb"'] * 20)))
    script.send("a call that is not canonical", _impose(1, 3).replace(b"1.50", b"1.5"))
    script.send("a report", b'["total",{}]', is_query=True)
    script.send("old and new rows", b'["$tables.page",{"table":"fines","limit":4}]', is_query=True)
    script.send("rows of many items", _impose(7, 3, b',"notes":[%s],"reminders":0' % b",".join([b'""'] * 3000)))
    script.send("their page ends early", b'["first_page",{}]', is_query=True)
    script.send("long keys in an even tree", _impose(300, 2000))
    for width in (3, 2000):
        script.send(f"keys of {width} bytes in an uneven tree", _impose(5, width), b'["waive",{"width":%d}]' % width)
    script.send("a report in an uneven tree", b'["total",{}]', is_query=True)
    return iter(script.lines)
