"""The service behind the attacked gateway.  Its arguments, results and events can be large."""

from typing import Annotated

from bft.errors import ApplicationError
from bft.service import Context, Meta, ReadContext, Service, Topic, operation, query

Text = Annotated[str, Meta(max_length=1_000_000)]
Size = Annotated[int, Meta(ge=0, le=1_000_000)]


class Notes(Service):
    """Stores nothing, so that no quota ends an attack."""

    announcements = Topic[str]()

    def may_subscribe(self, ctx: ReadContext, topic_prefix: bytes) -> bool:
        return True

    @operation
    def write(self, ctx: Context, text: Text) -> int:
        if text.startswith("!"):
            raise ApplicationError("rude", "a note must not begin with an exclamation mark")
        return len(text)

    @operation
    def announce(self, ctx: Context, size: Size) -> str:
        self.announcements.emit(ctx, "all", "x" * size)
        return "x" * size

    @query
    def read(self, ctx: ReadContext, size: Size) -> str:
        return "x" * size
