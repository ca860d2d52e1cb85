"""A history of calls with an idempotency key, and of results that contain subclasses of the declared types."""

from collections.abc import Iterator

from bft.service import Context, Service, Table, operation
from tests.helpers.execution.transcript import Transcript


class Label(str):
    __slots__ = ()


class Till(Service):
    totals = Table[str, int]()

    @operation(idempotency_key="reference")
    def pay(self, ctx: Context, amount: int = 1, reference: str = "") -> int:
        total = self.totals.get(ctx, "all", 0) + amount
        self.totals.put(ctx, "all", total)
        return total

    @operation
    def label(self, ctx: Context) -> str:
        return Label("sold")


def lines(version: int) -> Iterator[str]:
    script = Transcript(Till(), version)
    script.step("sessions open", *map(script.register, ("north/ada", "north/admin", "eve")))
    call = b'["pay",{"reference":"a"}]'
    script.send("a call and its repeat", call, call, by="north/ada")
    script.send("the default is spelt out", b'["pay",{"amount":1,"reference":"a"}]', by="north/ada")
    script.send("other arguments", b'["pay",{"amount":2,"reference":"a"}]', by="north/ada")
    script.send("another client", call, by="north/admin")
    script.send("another tenant", call, by="eve")
    script.send("no key", b'["pay",{}]', b'["pay",{}]', by="north/ada")
    script.send("a subclass", b'["label",{}]', by="north/ada")
    return iter(script.lines)
