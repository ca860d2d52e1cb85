"""A service whose replicas never agree."""

import os

from bft.service import Context, ReadContext, StateMachine


class Dice(StateMachine):
    def apply(self, ctx: Context, operation: bytes) -> bytes:
        ctx.emit(b"thrown", os.urandom(16))
        return os.urandom(16)

    def query(self, ctx: ReadContext, operation: bytes) -> bytes:
        return os.urandom(16)
