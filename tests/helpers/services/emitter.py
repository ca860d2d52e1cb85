"""A service that emits the events that an operation names."""

from bft.service import ApplicationError, Context, EventRetention, ReadContext, ReadStore, StateMachine

KEPT_S = 60


class Emitter(StateMachine):
    """`emit TOPIC=DATA ...`; `refuse ...` and `fail ...` emit and then raise; `remind SECONDS` sets a timer."""

    def __init__(self, tenant_bytes_max: int = 1 << 30) -> None:
        self._retention = EventRetention(KEPT_S, tenant_bytes_max)

    def event_retention(self, version: int) -> EventRetention:
        return self._retention

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        verb, *words = operation.split()
        if verb == b"remind":
            ctx.store.put(b"timer", b"%d %s" % (ctx.time_ns + int(words[0]) * 10**9, ctx.tenant.encode()))
            return b""
        for word in words:
            topic, _, data = word.partition(b"=")
            ctx.emit(topic, data)
        if verb == b"refuse":
            raise ApplicationError("no")
        if verb == b"fail":
            raise KeyError(verb)
        return b"%d" % ctx.offset

    def query(self, ctx: ReadContext, operation: bytes) -> bytes:
        return b"read " + operation

    def due_ns(self, store: ReadStore) -> int | None:
        timer = store.get(b"timer")
        return None if timer is None else int(timer.split()[0])

    def on_due(self, ctx: Context) -> None:
        _, tenant = (ctx.store.get(b"timer") or b"").split()
        ctx.store.delete(b"timer")
        ctx.emit(b"reminder", b"%d" % ctx.time_ns, tenant=tenant.decode())
