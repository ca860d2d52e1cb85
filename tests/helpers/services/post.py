"""A service that decides who may subscribe.  Recorded executions depend on it."""

from bft.service import Context, ReadContext, Service, Topic, operation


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
