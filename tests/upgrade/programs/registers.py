"""A typed service with events and timers.  Both releases run it, so it may use only the public names of 0.1.0."""

from typing import Annotated

from bft.service import ApplicationError, Context, Meta, ReadContext, Service, Table, Topic, operation, query, timer

_REMINDER_NS = 200_000_000


class Registers(Service):
    """Named values.  Each write is announced immediately, and once more by a timer."""

    values = Table[str, str]()
    news = Topic[str]()

    @operation
    def put(self, ctx: Context, key: Annotated[str, Meta(max_length=16)], value: str) -> None:
        self.values.put(ctx, key, value)
        self.news.emit(ctx, key, f"written {value}")
        self.remind.schedule(ctx, ctx.time_ns + _REMINDER_NS, key=key, value=value)

    @timer
    def remind(self, ctx: Context, key: str, value: str) -> None:
        self.news.emit(ctx, key, f"reminded {value}")

    @query
    def get(self, ctx: ReadContext, key: str) -> str | None:
        return self.values.get(ctx, key)

    @operation
    def spoil(self, ctx: Context, key: str) -> None:
        """Write and then refuse, so that the replicas have to roll the write back."""
        self.values.put(ctx, key, "spoiled")
        raise ApplicationError("declined", "the service declines")

    @operation(role="teller")
    def unlock(self, ctx: Context) -> None:
        """No client has the role, so bft itself refuses the call."""
