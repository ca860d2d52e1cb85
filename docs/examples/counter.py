"""A replicated counter: the whole service, and a client."""

import bft
from bft.service import Context, StateMachine


class Counter(StateMachine):
    """Adds the number that an operation names; answers with the new total."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        total = int(ctx.store.get(b"total") or b"0") + int(operation)
        ctx.store.put(b"total", b"%d" % total)
        return b"%d" % total


async def add(client: bft.Client, number: int) -> int:
    """Add the number exactly once; return the new total."""
    return int((await client.call(b"%d" % number)).value)
