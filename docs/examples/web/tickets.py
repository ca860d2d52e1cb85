"""The service of docs/coding/web.md, which issues one numbered ticket for each order."""

from datetime import datetime
from decimal import Decimal
from typing import Annotated

from bft.service import Context, ReadContext, Record, Service, Table, operation, places, query


class Ticket(Record):
    """The ticket for one order."""

    order: str
    number: int
    price: Annotated[Decimal, places(2)]
    issued: datetime


class Tickets(Service):
    """Numbered tickets."""

    by_order = Table[str, Ticket]()
    counters = Table[str, int]()

    @operation
    def issue(self, ctx: Context, order: str) -> Ticket:
        """Returns the order's ticket.  Only the first call creates it, so the call is safe to repeat."""
        self._count(ctx, "calls")
        ticket = self.by_order.get(ctx, order)
        if ticket is None:
            ticket = Ticket(order, self._count(ctx, "tickets"), Decimal("12.50"), ctx.now)
            self.by_order.put(ctx, order, ticket)
        return ticket

    @query
    def calls(self, ctx: ReadContext) -> int:
        """Returns how often `issue` was executed, including repeated calls."""
        return self.counters.get(ctx, "calls", 0)

    def _count(self, ctx: Context, name: str) -> int:
        total = self.counters.get(ctx, name, 0) + 1
        self.counters.put(ctx, name, total)
        return total
