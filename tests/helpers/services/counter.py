"""The smallest typed service with a table."""

from bft.service import Context, Service, Table, operation


class Counter(Service):
    totals = Table[str, int]()

    @operation
    def add(self, ctx: Context, name: str) -> None:
        self.totals.put(ctx, name, self.totals.get(ctx, name, 0) + 1)
