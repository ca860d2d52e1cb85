"""A history of a typed service with tables, events, timers, roles and a second version.

Released files depend on it, so it never changes.
"""

from collections.abc import Iterator
from enum import Enum
from typing import Annotated, Any

from bft.governance.pending_commands import CommandKind
from bft.protocol.contract.canonical import DESCRIBE, dumps_in_order
from bft.protocol.messages import RequestKind
from bft.service import (
    ApplicationError,
    Context,
    EventRetention,
    Meta,
    ReadContext,
    Record,
    Service,
    Table,
    Topic,
    operation,
    query,
    since,
    timer,
)
from tests.helpers.execution.script import NAMES, Script

Name = Annotated[str, Meta(pattern="^[a-z/%]+$", max_length=16)]


class Grade(Enum):
    FINE = "fine"
    WORN = "worn"


class Painting(Record, tag="painting"):
    width: Annotated[int, Meta(gt=0, le=1000)]


class Vase(Record, tag="vase"):
    height: Annotated[int, Meta(ge=5, lt=1000, multiple_of=5)] = 5


class Lot(Record):
    kind: Painting | Vase
    grade: Grade = Grade.FINE
    seal: Annotated[bytes, Meta(max_length=4)] = b""
    notes: Annotated[list[str], Meta(min_length=1, max_length=200)] | None = None
    sizes: Annotated[dict[Name, int], Meta(max_length=2)] | None = None
    origin: Annotated[str, since(2)] = "unknown"


class Auctions(Service):
    version = 2
    lots = Table[str, Lot]()
    bids = Table[tuple[str, int], str]()
    news = Topic[Lot | int]()
    work = 0  # that the store has charged

    @operation(role="seller")
    def offer(self, ctx: Context, name: Name, lot: Lot, seconds: int = 10) -> Lot:
        self.lots.put(ctx, name, lot)
        self.news.emit(ctx, name, lot)
        self.close.schedule(ctx, ctx.time_ns + seconds * 10**9, name)
        return lot

    @operation
    def bid(self, ctx: Context, name: Name, amount: int) -> int:
        self.bids.put(ctx, (name, amount), ctx.client_name)
        self.news.emit(ctx, name, amount)
        if not self.lots.has(ctx, name):
            raise ApplicationError("no_lot", f"nobody offers {name}")
        return self.bids.count(ctx, name)

    @operation(since=2)
    def withdraw(self, ctx: Context, name: Name) -> bool:
        return self.lots.delete(ctx, name)

    @query
    def best(self, ctx: ReadContext, name: Name, limit: int = 3) -> list[tuple[int, str]]:
        return [(amount, by) for (_, amount), by in self.bids.items(ctx, name, limit=limit, reverse=True)]

    @query
    def catalogue(self, ctx: ReadContext) -> dict[str, Lot]:
        return dict(self.lots.items(ctx))

    @query
    def square(self, ctx: ReadContext, number: int) -> int:
        return number * number

    @query
    def accepts(self, ctx: ReadContext, lot: Lot) -> bool:
        return True

    @timer
    def close(self, ctx: Context, name: Name) -> None:
        if name == "cursed" and not self.bids.count(ctx, name):
            raise RuntimeError("this timer fails until somebody bids")
        self.lots.delete(ctx, name)
        for (_, amount), _ in list(self.bids.items(ctx, name)):
            self.bids.delete(ctx, (name, amount))
            self.news.emit(ctx, name, amount)
        self.work += ctx.store.work

    def event_retention(self, version: int) -> EventRetention:
        return EventRetention(seconds=30, tenant_bytes_max=40_000)

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        try:
            return super().apply(ctx, operation)
        finally:
            self.work += ctx.store.work


def encoded(method: str, /, **arguments: Any) -> bytes:
    """A call that no SDK has checked."""
    return dumps_in_order([method, arguments])


def lines(version: int) -> Iterator[str]:
    """A line for each batch, which ends with the work that the store has counted and the tenants' surplus."""
    service = Auctions()
    script = Script(service, version)
    for line in _batches(script, version):
        yield f"{line} {service.work} {script.surplus}"
        service.work = 0


def _batches(script: Script, version: int) -> Iterator[str]:
    batch, call = script.batch, script.call
    vase = {"kind": {"type": "vase"}}
    painting = {"kind": {"type": "painting", "width": 90}, "grade": "worn", "seal": "AAE=", "sizes": {"a": 1, "b": -2}}
    annotated = {"kind": {"type": "vase", "height": 10}, "notes": [f'note "{number}"' for number in range(100)]}
    reads = DESCRIBE, encoded("catalogue"), encoded("best", name="vase")

    yield batch("sessions open", *map(script.register, NAMES))
    yield batch("nobody has a role", call("ada", encoded("offer", name="vase", lot=vase)))
    rules = ("access-control",), ("role", "seller"), ("grant", "ada", "seller"), ("grant", "north/*", "seller")
    yield batch("roles", *script.policy(*rules, ("quota", b"bids/a%2Fb/", None, 2)))
    yield batch("offers", *[call(name, encoded("offer", name="vase", lot=vase)) for name in ("bob", "ada")])
    yield batch("every type", call("north/admin", encoded("offer", name="a/b", lot=painting, seconds=20)))
    yield batch("a long call", call("ada", encoded("offer", name="annotated", lot=annotated, seconds=20)))
    yield batch("a timer that fails", call("ada", encoded("offer", name="cursed", lot=vase, seconds=-1)))
    yield batch("bids", *[call("bob", encoded("bid", name="vase", amount=amount)) for amount in (3, -7, 10**19, 3)])
    yield batch("a bid is rolled back", call("bob", encoded("bid", name="none", amount=1), encoded("catalogue")))
    yield batch("a quota", call("eve", *[encoded("bid", name="a/b", amount=amount) for amount in range(3)]))
    yield batch("too many events", call("eve", *[encoded("bid", name="vase", amount=amount) for amount in range(80)]))
    yield batch("ordered queries", call("bob", *reads, encoded("bid", name="vase", amount=1), kind=RequestKind.QUERY))
    later = encoded("withdraw", name="annotated"), encoded("offer", name="new", lot=vase | {"origin": "here"})
    yield batch("calls of the next version", call("ada", *later))
    for number in range(4):
        yield batch(f"timers run {number}", wait_s=3)
    yield batch("the failing timer gets its bid", call("bob", encoded("bid", name="cursed", amount=1)))
    upgrade = script.agreed(CommandKind.UPGRADE, b"%d.2" % version)
    yield batch("an upgrade takes effect after its batch", *upgrade, call("ada", *later))
    yield batch("the second version", call("ada", *later), call("bob", *reads, kind=RequestKind.QUERY))
    for number in range(8):
        yield batch(f"timers run, and events expire {number}", wait_s=7)
    yield batch("nothing is left", call("eve", encoded("catalogue"), encoded("bid", name="vase", amount=1)))
