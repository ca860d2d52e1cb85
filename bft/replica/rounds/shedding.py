"""Keeps tenants from making a correct primary look slow with work that the backups do not see.

Example: a client sends replica 0, the primary, a query that takes 80 ms, and just behind it sends a small request to
replicas 1 to 3.  Their relays wait for the query, and they cannot tell that from a faulty primary's delay.  After
thirty such queries they would end the view (`bft.consensus.liveness.slow_primary`).

A read cannot be interrupted, and its cost is not known in advance.  The primary therefore adds up how long unordered
work has kept relays waiting.  Well before the backups would complain, it *sheds* that work for the tenants that
are responsible.  This is safe, because any replica may be silent.

- It leaves their reads to the backups.
- It ends their part of a round at the first refused or repeated request, unless other work has kept them waiting.
- After verifying a large request in vain, it ignores that tenant's large requests for a while.
"""

from collections import Counter, deque
from typing import Final

from bft.consensus.liveness.slow_primary import FORGIVEN_PART, TOLERATED_MIN_PART
from bft.consensus.scheduling.cost import Tenant

LARGE_BYTES: Final = 128 << 10  # verifying a smaller request takes about a millisecond at most
_ROUNDS: Final = 3  # a relay arrives during one round, may be noticed only after the next, and is proposed in the third
_MARGIN: Final = 2  # the primary allows itself this part of what a backup tolerates, forgives and adds up


class Shedding:
    """The primary's account of the delay that tenants have caused.  All times are elapsed nanoseconds."""

    def __init__(self) -> None:
        self._is_primary = False
        self._rounds: deque[dict[Tenant, int]] = deque([{}], maxlen=_ROUNDS)  # unordered work that is not charged yet
        self._has_relay = False  # in this round
        self._delay_ns = 0  # shrinks as time passes
        self._timeout_ns = 0
        self._caused_ns: Counter[Tenant] = Counter()  # since the delay was last zero
        self._updated_ns = 0
        self._ignored_until_ns: dict[Tenant, int] = {}  # for large requests

    def sheds(self, tenant: Tenant) -> bool:
        """Return whether the tenant's unordered work should be shed.

        The tenant's own part counts twice.  A single tenant is therefore stopped at half of the limit, which leaves
        room for the others, and any number of tenants are stopped at the limit.
        """
        return self._is_primary and self._delay_ns + self._caused_ns.get(tenant, 0) > self._timeout_ns // _MARGIN

    def ignores_large_requests(self, tenant: Tenant, now_ns: int) -> bool:
        return now_ns < self._ignored_until_ns.get(tenant, 0)

    def on_wasted_large_request(self, tenant: Tenant, now_ns: int) -> None:
        """Limit the shed tenants together to about one such request per timeout."""
        if self.sheds(tenant):
            ignored = {other: until_ns for other, until_ns in self._ignored_until_ns.items() if until_ns > now_ns}
            ignored[tenant] = now_ns + (len(ignored) + 1) * self._timeout_ns
            self._ignored_until_ns = ignored

    def on_unordered_work(self, tenant: Tenant, took_ns: int) -> None:
        work_ns = self._rounds[-1]
        work_ns[tenant] = work_ns.get(tenant, 0) + took_ns

    def on_relay(self) -> None:
        """Note that a backup is timing a request during this round."""
        self._has_relay = True

    def end_round(self, now_ns: int, timeout_ns: int, *, is_primary: bool) -> None:
        """Forgive some of the delay, and add the work that a relay may have waited for."""
        self._is_primary = is_primary
        self._timeout_ns = timeout_ns
        self._delay_ns = max(0, self._delay_ns - (now_ns - self._updated_ns) // (_MARGIN * FORGIVEN_PART))
        self._updated_ns = now_ns
        if not self._delay_ns:
            self._caused_ns.clear()
        if self._has_relay and any(self._rounds):
            self._charge_busiest_tenant(timeout_ns)
        self._has_relay = False
        self._rounds.append({})

    def _charge_busiest_tenant(self, timeout_ns: int) -> None:
        work_ns: Counter[Tenant] = Counter()
        while self._rounds:
            work_ns.update(self._rounds.pop())
        excess_ns = work_ns.total() - timeout_ns // (_MARGIN * TOLERATED_MIN_PART)
        if excess_ns > 0:
            self._delay_ns = min(self._delay_ns + excess_ns, timeout_ns)
            self._caused_ns[max(work_ns, key=work_ns.__getitem__)] += excess_ns
