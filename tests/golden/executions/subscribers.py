"""A history of queries whether a named user may subscribe, which version 3 refuses."""

import struct
from collections.abc import Iterator

from bft.service import Context, ReadContext, Service, Topic, operation
from tests.golden.executions.transcript import Transcript
from tests.golden.executions.user_roles import POLICY


class Post(Service):
    """A clerk may follow only her own letters.  A client itself may follow only Carol's."""

    letters = Topic[str]()

    @operation
    def write(self, ctx: Context, to: str) -> int:
        self.letters.emit(ctx, to, "hello")
        return ctx.offset

    def may_subscribe(self, ctx: ReadContext, topic_prefix: bytes) -> bool:
        ctx.require("clerk")
        return topic_prefix == self.letters.prefix(ctx.user or "owner/carol")


_QUERY = b'["$may_subscribe",'
_USERS = (b'"alice"', b'"alice",["clerk"]', b'"alice",[]', b'"mallory"', b'["clerk"]', b'""', b'"alice",', b'"\xff"')


def lines(version: int) -> Iterator[str]:
    script = Transcript(Post(), version)
    script.step("sessions open", *map(script.register, ("admin", "north/admin", "ada", "eve")))
    script.step("the policy", *script.policy(*POLICY))
    script.send("are users accepted", _QUERY + b'"user"]', by="eve", is_query=True)
    prefix = b"letters/owner%2Falice/"
    query = _QUERY + struct.pack(">QQH256s", 0, 0, len(prefix), prefix)
    for user in _USERS:
        script.send(f"ada names {user!r}", query + user, is_query=True)
    script.send("eve may not act for users", query + b'"alice"', by="eve", is_query=True)
    return iter(script.lines)
