"""A typed service's timers: calls that wait in the store until the agreed clock, or the calendar, reaches their time.

Each tenant has a queue, in the order of time, and the tenants whose first call is due take turns.  With one queue for
all, a tenant could put a million calls for the same moment ahead of another tenant's call.

    $timers/TENANT/TIME/DIGEST   a call
    $turns/TIME/TENANT           the tenant's next turn
    $turn/TENANT                 that TIME

The calls that wait for a date have the same three kinds of keys, which begin with `$date-` instead of `$`.
"""

from collections.abc import Callable
from datetime import datetime
from hashlib import sha256
from typing import Any, Concatenate, Final, Generic, NamedTuple, ParamSpec

from bft.messagepack import pack_strict, typed_reader
from bft.rules.limits import TIME_NS_MAX, TIMER_RETRY_DOUBLINGS_MAX, TIMER_RETRY_NS
from bft.service.calls import Method
from bft.service.keys import escaped
from bft.service.scalars import in_utc, nanoseconds_of
from bft.service.state_machine import Context, DueTimes, ReadStore
from bft_crypto.names import tenant_of

P = ParamSpec("P")


class _Queues(NamedTuple):
    """The prefixes of the keys for one clock.  No table has such a name."""

    calls: bytes
    turns: bytes
    turn: bytes


_BY_AGREED_CLOCK: Final = _Queues(b"$timers/", b"$turns/", b"$turn/")
_BY_DATE: Final = _Queues(b"$date-timers/", b"$date-turns/", b"$date-turn/")


class Scheduled(NamedTuple):
    """A call that waits."""

    call: bytes
    client_name: str  # that scheduled the call
    failures: int = 0


_read: Final = typed_reader(Scheduled)


class Timer(Method, Generic[P]):
    """A method that no client can call; see `timer`."""

    has_callers = False

    def schedule(self, ctx: Context, at: datetime | int, /, *arguments: P.args, **named: P.kwargs) -> None:
        """Have the method called once `ctx.now` has reached a datetime, or the agreed clock `ctx.time_ns` an int.

        A timer cannot be cancelled: let the method check whether there is still something to do.  Equal calls of one
        client for the same time are one.
        """
        encoded = self.arguments.encode(ctx, self.bound(*arguments, **named))
        scheduled = Scheduled(b"%s,%s]" % (self.head, encoded), ctx.client_name)
        if not isinstance(at, datetime):
            _put(ctx, _BY_AGREED_CLOCK, at, scheduled)
        elif in_utc(at) > ctx.now:
            _put(ctx, _BY_DATE, nanoseconds_of(at), scheduled)
        else:  # the calendar may stand still for a while, but the agreed clock advances with each batch
            _put(ctx, _BY_AGREED_CLOCK, ctx.time_ns, scheduled)
        ctx.store.surcharge(ctx.store.rules.prices.timer)


def timer(method: Callable[Concatenate[Any, Context, P], None]) -> Timer[P]:
    """Marks a method that the service calls later: ``self.close.schedule(ctx, closes, lot="vase")``.

    The method runs in a transaction of its own, with the name and the roles of the client that scheduled it.  If it
    raises, its writes are rolled back, and it is called again after a pause that doubles; other timers do not wait.
    One tenant's timers run in the order of their times, and the tenants that have due timers take turns.
    """
    return Timer(method)


def next_due_ns(store: ReadStore, queues: _Queues = _BY_AGREED_CLOCK) -> int | None:
    """When the first call is due."""
    turn = next(store.range(queues.turns, queues.turns[:-1] + b"0", limit=1), None)
    return None if turn is None else int(turn[0].split(b"/")[1])


def due_ns_by_clock(store: ReadStore) -> DueTimes:
    """When the first call is due on each clock."""
    return DueTimes(next_due_ns(store), next_due_ns(store, _BY_DATE))


def is_any_due(ctx: Context) -> bool:
    """Whether `take_first` may be called now."""
    due = due_ns_by_clock(ctx.store)
    return (due.time_ns is not None and due.time_ns <= ctx.time_ns) or (
        due.now_ns is not None and due.now_ns <= ctx.now_ns
    )


def _longest_overdue(ctx: Context) -> tuple[_Queues, int]:
    """The queues whose first turn has waited longer, and the time on their clock."""
    if ctx.store.rules.has_calendar:
        due = due_ns_by_clock(ctx.store)
        if due.now_ns is not None and (due.time_ns is None or ctx.now_ns - due.now_ns > ctx.time_ns - due.time_ns):
            return _BY_DATE, ctx.now_ns
    return _BY_AGREED_CLOCK, ctx.time_ns


def take_first(ctx: Context) -> Scheduled:
    """Remove the first call of the tenant whose turn it is.  The tenants that have waited come before its next call."""
    queues, clock_ns = _longest_overdue(ctx)
    turn, _ = next(ctx.store.range(queues.turns, queues.turns[:-1] + b"0", limit=1))
    _, turn_time, tenant = turn.split(b"/")
    (key, record), *following = ctx.store.range(queues.calls + tenant + b"/", queues.calls + tenant + b"0", limit=2)
    ctx.store.delete(key)
    next_time = max(following[0][0].split(b"/")[2], _time(clock_ns)) if following else None
    _move_turn(ctx, queues, tenant, turn_time, next_time)
    return _read(record)


def postpone(ctx: Context, failed: Scheduled) -> None:
    """A call that was taken has failed, or is suspended: let the others go first."""
    pause_ns = TIMER_RETRY_NS << min(failed.failures, TIMER_RETRY_DOUBLINGS_MAX)
    _put(ctx, _BY_AGREED_CLOCK, ctx.time_ns + pause_ns, failed._replace(failures=failed.failures + 1))


def _put(ctx: Context, queues: _Queues, at_ns: int, scheduled: Scheduled) -> None:
    if type(at_ns) is not int:
        raise TypeError("a timer's time is a datetime, or an int in nanoseconds of the agreed clock")
    # Not before the next batch: otherwise a client could put its timers ahead of all that are due.
    clock_ns = ctx.now_ns if queues is _BY_DATE else ctx.time_ns
    time = _time(min(max(at_ns, clock_ns + 1), TIME_NS_MAX))
    tenant = escaped(tenant_of(scheduled.client_name))
    digest = sha256(pack_strict(scheduled[:2])).hexdigest()[:32].encode()
    ctx.store.put(b"%s%s/%s/%s" % (queues.calls, tenant, time, digest), pack_strict(scheduled))
    turn_time = ctx.store.get(queues.turn + tenant)
    if turn_time is None or time < turn_time:
        _move_turn(ctx, queues, tenant, turn_time, time)


def _move_turn(ctx: Context, queues: _Queues, tenant: bytes, old_time: bytes | None, new_time: bytes | None) -> None:
    if new_time == old_time:
        return
    if old_time is not None:
        ctx.store.delete(b"%s%s/%s" % (queues.turns, old_time, tenant))
    if new_time is None:
        ctx.store.delete(queues.turn + tenant)
    else:
        ctx.store.put(b"%s%s/%s" % (queues.turns, new_time, tenant), b"")
        ctx.store.put(queues.turn + tenant, new_time)


def _time(time_ns: int) -> bytes:
    """Twenty digits, which sort as the times do."""
    return b"%020d" % time_ns
