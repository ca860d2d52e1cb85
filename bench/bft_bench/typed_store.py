"""The service that the benchmark's typed calls go to.  It is a store, so that the usual verdict applies to it."""

from bft.service import Context, ReadContext, Service, Table, operation, query


class TypedStore(Service):
    """One table, of which each call writes or reads one row."""

    values = Table[str, bytes]()

    @operation
    def put(self, ctx: Context, key: str, value: bytes) -> None:
        self.values.put(ctx, key, value)

    @query
    def get(self, ctx: ReadContext, key: str) -> bytes | None:
        return self.values.get(ctx, key)
