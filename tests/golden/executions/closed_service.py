"""A history of calls by a name without a role, which version 6 refuses if the policy defines `use-service`."""

from collections.abc import Iterator

from bft.protocol.contract.events import may_subscribe_query
from bft.service import Context, ReadContext, Service, Topic, operation, query
from tests.helpers.execution.transcript import Transcript


class Door(Service):
    knocks = Topic[int]()

    @operation
    def knock(self, ctx: Context) -> None:
        self.knocks.emit(ctx, "front", ctx.offset)

    @operation(role="porter")
    def unlock(self, ctx: Context) -> None:
        pass

    @query
    def who(self, ctx: ReadContext) -> str:
        return ctx.client_name


_POLICY = (
    ("access-control",),
    ("role", "use-service"),
    ("role", "porter"),
    ("grant", "ada", "use-service"),
    ("grant", "bob", "porter"),
)
_MAY_SUBSCRIBE = may_subscribe_query(b"", None, None)
_QUERIES = (b'["who",{}]', b'["$offset",["who",{}]]', _MAY_SUBSCRIBE, b'["$describe",{}]', b'["$declarations",{}]')


def lines(version: int) -> Iterator[str]:
    script = Transcript(Door(), version)
    script.step("sessions open", *map(script.register, ("admin", "north/admin", "ada", "bob", "eve")))
    script.step("the policy", *script.policy(*_POLICY))
    for name in ("ada", "bob", "eve"):
        script.send(f"{name} calls", b'["knock",{}]', b'["unlock",{}]', b'["who",{}]', b"", by=name)
        script.send(f"{name} asks", *_QUERIES, by=name, is_query=True)
    return iter(script.lines)
