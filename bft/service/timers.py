"""A typed service's timers: calls that wait in the store until the agreed clock reaches their time.

Each tenant has a queue, in the order of time, and the tenants whose first call is due take turns.  With one queue for
all, a tenant could put a million calls for the same moment ahead of another tenant's call.

    $timers/TENANT/TIME/DIGEST   a call
    $turns/TIME/TENANT           the tenant's next turn
    $turn/TENANT                 that TIME
"""

from collections.abc import Callable
from hashlib import sha256
from typing import Any, Concatenate, Final, Generic, NamedTuple, ParamSpec

from bft.messagepack import pack_strict, typed_reader
from bft.rules.limits import TIME_NS_MAX, TIMER_RETRY_DOUBLINGS_MAX, TIMER_RETRY_NS
from bft.service.calls import Method
from bft.service.state_machine import Context, ReadStore
from bft.service.tables import escaped
from bft_crypto.names import tenant_of

P = ParamSpec("P")

_CALLS: Final = b"$timers/"  # no table has such a name
_TURNS: Final = b"$turns/"
_TURNS_END: Final = b"$turns0"
_TURN: Final = b"$turn/"


class Scheduled(NamedTuple):
    """A call that waits."""

    call: bytes
    client_name: str  # that scheduled the call
    failures: int = 0


_read: Final = typed_reader(Scheduled)


class Timer(Method, Generic[P]):
    """A method that no client can call; see `timer`."""

    has_callers = False

    def schedule(self, ctx: Context, at_ns: int, /, *arguments: P.args, **named: P.kwargs) -> None:
        """Have the method called once the agreed clock (`ctx.time_ns`) has reached `at_ns`.

        A timer cannot be cancelled: let the method check whether there is still something to do.  Equal calls of one
        client for the same time are one.
        """
        encoded = self.arguments.encode(ctx, self.bound(*arguments, **named))
        _put(ctx, at_ns, Scheduled(b"%s,%s]" % (self.head, encoded), ctx.client_name))
        ctx.store.surcharge(ctx.store.rules.prices.timer)


def timer(method: Callable[Concatenate[Any, Context, P], None]) -> Timer[P]:
    """Marks a method that the service calls later: ``self.close.schedule(ctx, ends_ns, lot="vase")``.

    The method runs in a transaction of its own, with the name and the roles of the client that scheduled it.  If it
    raises, its writes are rolled back, and it is called again after a pause that doubles; other timers do not wait.
    One tenant's timers run in the order of their times, and the tenants that have due timers take turns.
    """
    return Timer(method)


def next_due_ns(store: ReadStore) -> int | None:
    """When the first call is due."""
    turn = next(store.range(_TURNS, _TURNS_END, limit=1), None)
    return None if turn is None else int(turn[0].split(b"/")[1])


def take_first(ctx: Context) -> Scheduled:
    """Remove the first call of the tenant whose turn it is.  The tenants that have waited come before its next call."""
    turn, _ = next(ctx.store.range(_TURNS, _TURNS_END, limit=1))
    _, turn_time, tenant = turn.split(b"/")
    (key, record), *following = ctx.store.range(_CALLS + tenant + b"/", _CALLS + tenant + b"0", limit=2)
    ctx.store.delete(key)
    next_time = max(following[0][0].split(b"/")[2], _time(ctx.time_ns)) if following else None
    _move_turn(ctx, tenant, turn_time, next_time)
    return _read(record)


def postpone(ctx: Context, failed: Scheduled) -> None:
    """A call that was taken has failed, or is suspended: let the others go first."""
    pause_ns = TIMER_RETRY_NS << min(failed.failures, TIMER_RETRY_DOUBLINGS_MAX)
    _put(ctx, ctx.time_ns + pause_ns, failed._replace(failures=failed.failures + 1))


def _put(ctx: Context, at_ns: int, scheduled: Scheduled) -> None:
    if type(at_ns) is not int:
        raise TypeError("a timer's time is an int, in nanoseconds of the agreed clock")
    # Not before the next batch: otherwise a client could put its timers ahead of all that are due.
    time = _time(min(max(at_ns, ctx.time_ns + 1), TIME_NS_MAX))
    tenant = escaped(tenant_of(scheduled.client_name))
    digest = sha256(pack_strict(scheduled[:2])).hexdigest()[:32].encode()
    ctx.store.put(b"%s%s/%s/%s" % (_CALLS, tenant, time, digest), pack_strict(scheduled))
    turn_time = ctx.store.get(_TURN + tenant)
    if turn_time is None or time < turn_time:
        _move_turn(ctx, tenant, turn_time, time)


def _move_turn(ctx: Context, tenant: bytes, old_time: bytes | None, new_time: bytes | None) -> None:
    if new_time == old_time:
        return
    if old_time is not None:
        ctx.store.delete(b"%s%s/%s" % (_TURNS, old_time, tenant))
    if new_time is None:
        ctx.store.delete(_TURN + tenant)
    else:
        ctx.store.put(b"%s%s/%s" % (_TURNS, new_time, tenant), b"")
        ctx.store.put(_TURN + tenant, new_time)


def _time(time_ns: int) -> bytes:
    """Twenty digits, which sort as the times do."""
    return b"%020d" % time_ns
