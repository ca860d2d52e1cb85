"""Throttling of tenants that keep a replica busy while a much lighter tenant is active.

Taking turns is not fair on its own.  A correct client that waits for each answer has an empty queue most of the time,
and hostile tenants can fill that time with the most expensive requests that the limits allow.  Each tenant therefore
gets `TURN_NS` of a replica's time for free in each turn, which lasts about as long as a commit.  A tenant that uses
more is *heavy* and is charged for the whole turn.  While a lighter tenant is active, all heavy tenants together get a
fifth of the time.

For example, suppose that a request from tenant A takes 1 ms, and requests from B and C take 20 ms each.  If they were
simply served in turn, A would get 2% of the time.  Instead, B and C are throttled for 200 ms after each request, which
leaves four fifths of the time to A.  If A is not active, nobody is throttled.

A client sends its next request shortly after it gets an answer, so its queue may be empty even though it is busy.  Disk
schedulers know this problem as deceptive idleness (Iyer and Druschel, SOSP 2001), and also solve it by waiting briefly.
Throttling ends when no lighter tenant has sent anything during that wait.
"""

from collections.abc import Container
from typing import Final

from msgspec import Struct

from bft.protocol.cost import UNIT_NS, Tenant
from bft.protocol.parameters import MS, SECOND
from bft.protocol.rules.prices import SMALL

TURN_NS: Final = SMALL * UNIT_NS
THROTTLE_MAX_NS: Final = 15 * SECOND
QUIET_NS: Final = 30 * MS  # the time from an answer until a busy client sends its next request
_HEAVY_PART: Final = 5
_COMMIT_MAX_NS: Final = 250 * MS
_MEASURED_NS: Final = 100 * MS  # the slowdown is averaged over about this much CPU time


class HeavyTenant(Struct, gc=False):
    """The throttling state of a tenant that has recently exceeded `TURN_NS`."""

    turn_ns: int = 0  # the tenant's longest recent turn
    until_ns: int = 0  # throttled until then, if a lighter tenant stays active


class FairShare:
    """Divides one replica's CPU time fairly among its tenants.  All times are monotonic and in nanoseconds."""

    def __init__(self, waiting: Container[Tenant] = ()) -> None:
        """``waiting`` is a live view of the tenants that have requests waiting to be executed."""
        self._waiting = waiting
        self._took_ns: dict[Tenant, int] = {}  # in this turn
        self._tenants = 1  # in the last turn
        self._turn_began_ns = self._turn_ends_ns = 0  # a batch may end the turn earlier
        self._heavy: dict[Tenant, HeavyTenant] = {}
        self._lightest: tuple[Tenant, int, int] = ("", 0, -SECOND)  # the lightest active tenant, its turn, last ask
        self._commit_ns = 0  # the average time from proposal to execution of recent batches
        self._worked_ns = self._cpu_ns = _MEASURED_NS // 2  # the elapsed time and the CPU time of recent work
        self._slowdown = 1.0

    def on_work(self, took_ns: int, cpu_ns: int) -> None:
        """Record the elapsed time and the CPU time of some work, to estimate how much of a core the replica gets.

        Pauses must be longer when other processes compete for the core.
        """
        self._worked_ns += min(took_ns, cpu_ns + _MEASURED_NS)  # more means that the process was stopped
        self._cpu_ns += cpu_ns
        if self._cpu_ns > _MEASURED_NS:
            self._worked_ns //= 2
            self._cpu_ns //= 2
        self._slowdown = max(1.0, self._worked_ns / self._cpu_ns)

    def on_executed(self, commit_ns: int, now_ns: int) -> None:
        """Record that a batch was executed ``commit_ns`` after it was proposed."""
        self._commit_ns += (min(commit_ns, _COMMIT_MAX_NS) - self._commit_ns) // 4
        if now_ns >= self._turn_began_ns + self._commit_ns:
            self.next_turn(now_ns)

    @property
    def _quiet_ns(self) -> int:
        """The time within which a client that waits for each answer is expected to send something again."""
        return QUIET_NS + 2 * self._commit_ns

    def next_turn(self, now_ns: int) -> None:
        """Start a new turn.  This happens after a batch, or once there was time for four full turns of each tenant."""
        self._tenants = max(1, len(self._took_ns))
        self._took_ns = {}
        self._turn_began_ns = now_ns
        self._turn_ends_ns = now_ns + int(4 * TURN_NS * self._tenants * self._slowdown)
        if self._heavy:
            recent_ns = now_ns - 2 * self._quiet_ns
            self._heavy = {tenant: heavy for tenant, heavy in self._heavy.items() if heavy.until_ns > recent_ns}

    def charge(self, tenant: Tenant, took_ns: int, *, now_ns: int, asked: bool = True) -> None:
        """Charge a tenant for ``took_ns`` of work.

        ``asked`` means that a client has just requested the work or received an answer, and so may soon ask for more.
        It is false when a watch is notified of another client's write.
        """
        if now_ns >= self._turn_ends_ns:
            self.next_turn(now_ns)
        turn_ns = self._took_ns[tenant] = self._took_ns.get(tenant, 0) + took_ns
        if took_ns and turn_ns > TURN_NS:
            from_ns = max(now_ns, self.throttled_until_ns(tenant))
            heavy = self._heavy.setdefault(tenant, HeavyTenant())
            heavy.turn_ns = max(turn_ns, heavy.turn_ns - took_ns // 4)
            unpaid_ns = took_ns if turn_ns - took_ns > TURN_NS else turn_ns
            pause_ns = int(unpaid_ns * self._slowdown) * _HEAVY_PART * len(self._heavy)
            heavy.until_ns = min(from_ns + pause_ns, now_ns + THROTTLE_MAX_NS)
        if asked:
            own_ns = self._heavy[tenant].turn_ns if tenant in self._heavy else 0
            lightest, lightest_ns, asked_ns = self._lightest
            if (
                own_ns <= lightest_ns
                or tenant == lightest
                or (now_ns > asked_ns + 2 * self._quiet_ns and lightest not in self._waiting)
            ):
                self._lightest = tenant, own_ns, now_ns

    @property
    def is_contended(self) -> bool:
        """Whether more than one tenant has been served recently."""
        return self._tenants > 1 or len(self._took_ns) > 1

    def throttled(self, now_ns: int) -> dict[Tenant, int]:
        """Return the tenants that are currently throttled, each with the time at which its throttling ends."""
        throttled = {}
        for tenant in self._heavy:
            until_ns = self.throttled_until_ns(tenant)
            if until_ns > now_ns:
                throttled[tenant] = until_ns
        return throttled

    def throttled_until_ns(self, tenant: Tenant) -> int:
        """Return when the tenant may be served again, assuming that no lighter tenant sends anything meanwhile.

        The result is in the past if the tenant is not throttled.
        """
        heavy = self._heavy.get(tenant)
        lightest, lightest_ns, asked_ns = self._lightest
        if heavy is None or tenant == lightest or 2 * lightest_ns > heavy.turn_ns:
            return 0
        if lightest in self._waiting:
            return heavy.until_ns
        # The lighter tenant may itself be waiting behind the heavy tenant's work.
        return min(heavy.until_ns, asked_ns + self._quiet_ns + int(2 * heavy.turn_ns * self._slowdown))
