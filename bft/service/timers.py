"""A typed service's timers: calls that wait in the store until the agreed clock reaches their time."""

from collections.abc import Callable
from hashlib import sha256
from typing import Any, Concatenate, Final, Generic, NamedTuple, ParamSpec

from bft.messagepack import pack_strict, typed_reader
from bft.service.calls import Method
from bft.service.canonical import dumps_in_order
from bft.service.schema import conform
from bft.service.state_machine import Context, ReadStore

P = ParamSpec("P")

_PREFIX: Final = b"$timers/"  # and the time in twenty digits; no table has such a name
_END: Final = b"$timers0"
_TIME: Final = slice(len(_PREFIX), len(_PREFIX) + 20)
_TIME_MAX_NS: Final = (1 << 63) - 1
_RETRY_NS: Final = 10**9
_RETRY_DOUBLINGS_MAX: Final = 10  # 17 minutes


class Scheduled(NamedTuple):
    """A call that waits."""

    call: bytes
    client_name: str  # that scheduled the call
    failures: int = 0


_read: Final = typed_reader(Scheduled)


class Timer(Method, Generic[P]):
    """A method that no client can call; see `timer`."""

    def schedule(self, ctx: Context, at_ns: int, /, *arguments: P.args, **named: P.kwargs) -> None:
        """Have the method called once the agreed clock (`ctx.time_ns`) has reached `at_ns`.

        A timer cannot be cancelled: let the method look whether there is still something to do.  Equal calls of one
        client for the same time are one.
        """
        given = conform(
            self.given(*arguments, **named), self.arguments.schema(ctx.version), self.name, drops_unknown=True
        )
        _put(ctx, at_ns, Scheduled(dumps_in_order([self.name, given]), ctx.client_name))


def timer(method: Callable[Concatenate[Any, Context, P], None]) -> Timer[P]:
    """Marks a method that the service calls later: ``self.close.schedule(ctx, ends_ns, lot="vase")``.

    The method runs in a transaction of its own, with the name and the roles of the client that scheduled it.  If it
    raises, its writes are rolled back, and it is called again after a pause that doubles; other timers do not wait.
    """
    return Timer(method)


def next_due_ns(store: ReadStore) -> int | None:
    """When the first call is due."""
    first = next(store.range(_PREFIX, _END, limit=1), None)
    return None if first is None else int(first[0][_TIME])


def take_first(ctx: Context) -> Scheduled:
    """Remove the first call from the store."""
    key, record = next(ctx.store.range(_PREFIX, _END, limit=1))
    ctx.store.delete(key)
    return _read(record)


def postpone_first(ctx: Context) -> None:
    """The first call has failed: let the others go first."""
    failed = take_first(ctx)
    pause_ns = _RETRY_NS << min(failed.failures, _RETRY_DOUBLINGS_MAX)
    _put(ctx, ctx.time_ns + pause_ns, failed._replace(failures=failed.failures + 1))


def _put(ctx: Context, at_ns: int, scheduled: Scheduled) -> None:
    if type(at_ns) is not int:
        raise TypeError("a timer's time is an int, in nanoseconds of the agreed clock")
    # Not before the next batch: otherwise a client could put its timers ahead of all that are due.
    at_ns = min(max(at_ns, ctx.time_ns + 1), _TIME_MAX_NS)
    name = sha256(pack_strict(scheduled[:2])).hexdigest()[:32].encode()
    ctx.store.put(b"%s%020d/%s" % (_PREFIX, at_ns, name), pack_strict(scheduled))
