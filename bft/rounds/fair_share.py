"""Throttling: a tenant that keeps a replica busy for long waits while a tenant that needs much less is active.

Turns alone are not fair.  A correct client that waits for each answer has an empty queue most of the time, and hostile
tenants fill that time with the most expensive requests that the limits allow.  So each tenant has `TURN_NS` of a
replica's time free in each turn, which lasts about as long as a commit.  A tenant that takes more is *heavy*, and
pays for the whole turn.  While a lighter tenant is active, all heavy tenants together get a fifth of the time.

Example: a request of tenant A takes 1 ms, and requests of B and C take 20 ms each.  Served in turn, A gets 2 % of the
time.  Here B and C are throttled for 200 ms after each request, and A has four fifths of the time.  Without A
nobody is throttled.

A client sends the next request a moment after an answer, so the queues may be empty although a client is busy. Disk
schedulers know the problem as deceptive idleness (Iyer and Druschel, SOSP 2001), and wait a little as well.  Throttling
ends when no lighter tenant has asked for anything during that moment.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from msgspec import Struct

from bft.protocol.parameters import MS, SECOND
from bft.rules.prices import SMALL
from bft.scheduling.cost import UNIT_NS, Tenant

TURN_NS: Final = SMALL * UNIT_NS
THROTTLE_MAX_NS: Final = 15 * SECOND
QUIET_NS: Final = 30 * MS  # from an answer until a busy client asks for the next thing
_HEAVY_PART: Final = 5
_COMMIT_MAX_NS: Final = 250 * MS
_MEASURED_NS: Final = 100 * MS  # the slowdown is that of about so much CPU time


class HeavyTenant(Struct, gc=False):
    """A tenant that exceeded `TURN_NS` lately."""

    turn_ns: int = 0  # the tenant's longest recent turn
    until_ns: int = 0  # throttled until then, if a lighter tenant stays active


class FairShare:
    """Of one replica's CPU time.  All times are monotonic, in nanoseconds."""

    def __init__(self, waiting: Container[Tenant] = ()) -> None:
        """``waiting``: a live view of the tenants with requests that are not executed yet."""
        self._waiting = waiting
        self._took_ns: dict[Tenant, int] = {}  # in this turn
        self._tenants = 1  # in the last turn
        self._turn_began_ns = self._turn_ends_ns = 0  # the end, unless a batch ends the turn
        self._heavy: dict[Tenant, HeavyTenant] = {}
        self._lightest: tuple[Tenant, int, int] = ("", 0, -SECOND)  # of the active: its turn, and when it asked
        self._commit_ns = 0  # of recent batches, from the proposal to the execution
        self._worked_ns = self._cpu_ns = _MEASURED_NS // 2  # of recent work: by the clock, and in CPU time
        self._slowdown = 1.0

    def on_work(self, took_ns: int, cpu_ns: int) -> None:
        """Learn how much of a core the replica gets, because pauses have to grow when other processes take the core."""
        self._worked_ns += min(took_ns, cpu_ns + _MEASURED_NS)  # more means that the process was stopped
        self._cpu_ns += cpu_ns
        if self._cpu_ns > _MEASURED_NS:
            self._worked_ns, self._cpu_ns = self._worked_ns // 2, self._cpu_ns // 2
        self._slowdown = max(1.0, self._worked_ns / self._cpu_ns)

    def on_executed(self, commit_ns: int, now_ns: int) -> None:
        """A batch was executed, ``commit_ns`` after its proposal."""
        self._commit_ns += (min(commit_ns, _COMMIT_MAX_NS) - self._commit_ns) // 4
        if now_ns >= self._turn_began_ns + self._commit_ns:
            self.next_turn(now_ns)

    @property
    def _quiet_ns(self) -> int:
        """By then a client that waits for each answer has been seen again."""
        return QUIET_NS + 2 * self._commit_ns

    def next_turn(self, now_ns: int) -> None:
        """A batch was executed, or there was time for four full turns of each tenant."""
        self._tenants = max(1, len(self._took_ns))
        self._took_ns = {}
        self._turn_began_ns = now_ns
        self._turn_ends_ns = now_ns + int(4 * TURN_NS * self._tenants * self._slowdown)
        if self._heavy:
            recent_ns = now_ns - 2 * self._quiet_ns
            self._heavy = {tenant: heavy for tenant, heavy in self._heavy.items() if heavy.until_ns > recent_ns}

    def charge(self, tenant: Tenant, took_ns: int, *, now_ns: int, asked: bool = True) -> None:
        """Charge the tenant for ``took_ns``.

        ``asked``: a client asked for the work or got an answer just now, and so may soon ask for more.  False for a
        watch that is notified of another client's write.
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
        """More than one tenant was served lately."""
        return self._tenants > 1 or len(self._took_ns) > 1

    def throttled(self, now_ns: int) -> dict[Tenant, int]:
        """The tenants that are throttled now, and until when."""
        return {tenant: until_ns for tenant in self._heavy if (until_ns := self.throttled_until_ns(tenant)) > now_ns}

    def throttled_until_ns(self, tenant: Tenant) -> int:
        """When the tenant may be served again, unless a lighter tenant asks meanwhile; in the past if not throttled."""
        heavy = self._heavy.get(tenant)
        lightest, lightest_ns, asked_ns = self._lightest
        if heavy is None or tenant == lightest or 2 * lightest_ns > heavy.turn_ns:
            return 0
        if lightest in self._waiting:
            return heavy.until_ns
        # The lighter tenant may itself be waiting behind the heavy tenant's work.
        return min(heavy.until_ns, asked_ns + self._quiet_ns + int(2 * heavy.turn_ns * self._slowdown))
