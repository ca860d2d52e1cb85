"""A service that shows which roles its callers and timers hold, and its policy.  Recorded executions depend on it."""

from bft.service import ACT_FOR_USERS, ROOT, Context, ReadContext, Service, Table, Topic, operation, query, timer

ROLES = ("clerk", "pay:out", "auditor")


def _rights(ctx: ReadContext) -> list[str]:
    assert ctx.grants is not None
    rights = list(filter(ctx.grants.holds, (*ROLES, ROOT, ACT_FOR_USERS)))
    if ctx.grants.may("write", b"a", b"b"):
        rights.append("a key")
    return rights


class Office(Service):
    seen = Table[int, list[str]]()
    payments = Topic[int]()

    @operation(role="pay:out")
    def pay(self, ctx: Context) -> int:
        self.payments.emit(ctx, "north", 5)
        return ctx.offset

    @query
    def rights(self, ctx: ReadContext) -> list[str]:
        return _rights(ctx)

    @operation
    def plan(self, ctx: Context) -> None:
        self.first.schedule(ctx, ctx.time_ns + 10**9)

    @operation
    def forward(self, ctx: Context, call: str) -> None:
        self.apply(ctx, call.encode())

    @timer
    def first(self, ctx: Context) -> None:
        self.second.schedule(ctx, ctx.time_ns + 10**9)

    @timer
    def second(self, ctx: Context) -> None:
        ctx.require("clerk")
        self.seen.put(ctx, ctx.offset, _rights(ctx))

    @query
    def rights_of_timers(self, ctx: ReadContext) -> list[list[str]]:
        return sorted([rights for _, rights in self.seen.items(ctx)])

    def may_subscribe(self, ctx: ReadContext, topic_prefix: bytes) -> bool:
        ctx.require("pay:out")
        return topic_prefix.startswith(b"payments/")


POLICY = (
    ("access-control",),
    *[("role", role) for role in (*ROLES, ACT_FOR_USERS)],
    ("permit", "pay:out", "write", b"a", b"b"),
    *[("grant", "ada", role) for role in ("clerk", "pay:out", ACT_FOR_USERS)],
    ("grant", "bob", ROOT),
    ("grant", "eve", "pay:out"),
)
