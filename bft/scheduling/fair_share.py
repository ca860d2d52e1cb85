"""Throttling: decides when a client must wait because other clients want the same resource.

A queue for each client, served round-robin, is not fair.  An honest client that waits for each answer has an empty
queue most of the time, and a hostile client fills that time with the most expensive requests that the limits allow.  So
a client that exceeded its fair share is throttled after each request, and other clients are served meanwhile.

Example: a request of client A takes 1 ms and a request of client B 20 ms.  Served in turn, A gets 5 % of the time.
Here B is throttled after each request for up to three times as long as the request took, and A has three quarters of
the time. A needs more than half, because each request of A waits for work that B interrupts at several replicas.

A client sends the next request a moment after an answer, so the queues may be empty although a client is busy. Disk
schedulers know the problem as deceptive idleness (Iyer and Druschel, SOSP 2001), and wait a little as well.  Throttling
ends when no other client has asked for anything during that moment.

All keys of a certified name are one client here.  Otherwise an organisation with ten certificates would get ten shares.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, TypeAlias

from bft.protocol.messages import ClientKey

Tenant: TypeAlias = str | ClientKey  # the owner of a fair share, such as a client's certified name
# All clients without a session together.  A faulty replica can relay requests under any number of keys, and if each key
# had a share, all other clients would be throttled nearly all the time.
ANONYMOUS: Final = ""

WINDOW_NS: Final = 250_000_000
# Shorter than any timeout: a throttled client's request is still executed before a backup suspects the primary.
THROTTLE_MAX_NS: Final = 200_000_000
EXPENSIVE_THROTTLE_MAX_NS: Final = 400_000_000  # after an expensive request
QUIET_NS: Final = 30_000_000  # by then a busy client has asked for the next thing
_RECENT_NS: Final = 500_000_000


class FairShare:
    """Of one replica's time.  All times are monotonic, in nanoseconds."""

    def __init__(self, waiting: Collection[Tenant] = ()) -> None:
        """``waiting``: a live view of the clients with requests that are not executed yet."""
        self._waiting = waiting
        self._latest: Tenant = ""  # the client that asked last
        self._latest_ns = self._others_ns = 0  # when that client asked, and when any other client did
        self._began_ns = 0  # the current window
        self._took_ns: dict[Tenant, int] = {}  # each client, in the current window
        self._before_ns: dict[Tenant, int] = {}  # and in the window before
        self._served: set[Tenant] = set()  # in either window
        self._total_ns = self._total_before_ns = 0  # of all clients
        self._throttled_until_ns: dict[Tenant, int] = {}
        self._delays_since_ns: dict[Tenant, int] = {}  # an expensive request, executed and not charged yet

    def charge(self, client: Tenant, took_ns: int, *, now_ns: int, asked: bool = True) -> None:
        """Charge the client for ``took_ns``. Under contention, a client above its fair share is throttled.

        ``asked``: the client asked for the work or got an answer just now, and so may soon ask for more.  False for a
        watch that is notified of another client's write.
        """
        if asked:
            if client != self._latest:
                self._latest, self._others_ns = client, self._latest_ns
            self._latest_ns = now_ns
        delay_ns = now_ns - self._delays_since_ns.pop(client, now_ns)
        if not self._exceeds_fair_share(client, max(took_ns, delay_ns), now_ns):
            return
        clients = self._clients
        was_throttled_until_ns = self._throttled_until_ns.get(client, 0)
        until_ns = max(now_ns, was_throttled_until_ns) + 3 * took_ns * (clients - 1)
        self._throttled_until_ns[client] = max(
            was_throttled_until_ns,
            min(until_ns, now_ns + THROTTLE_MAX_NS),
            now_ns + min(delay_ns * clients, EXPENSIVE_THROTTLE_MAX_NS),
        )

    def delayed_others(self, client: Tenant, *, since_ns: int) -> None:
        """All clients waited for an expensive request of ``client``, from ``since_ns`` until the next charge.

        That charge is for the request.  Under contention the client then waits longer than the other clients did.  The
        replica's own measurement would not do, because the time that peers, connections and disks were busy is missing.
        """
        self._delays_since_ns[client] = since_ns

    def _exceeds_fair_share(self, client: Tenant, took_ns: int, now_ns: int) -> bool:
        """Count the time; True under contention if the client exceeds its fair share by a quarter."""
        self._advance_window(now_ns)
        self._served.add(client)
        self._took_ns[client] = self._took_ns.get(client, 0) + took_ns
        self._total_ns += took_ns
        own = self._took_ns[client] + self._before_ns.get(client, 0)
        return self.is_contended and 4 * self._clients * own > 5 * (self._total_ns + self._total_before_ns)

    @property
    def is_contended(self) -> bool:
        """More than one client was served lately, or waits."""
        if len(self._served) > 1 or len(self._waiting) > 1:
            return True
        return bool(self._served) and not self._served.issuperset(self._waiting)

    @property
    def _clients(self) -> int:
        """How many clients were served lately or wait; behind an expensive request a client may wait for long."""
        most = max(len(self._took_ns), len(self._before_ns), len(self._waiting))
        return most if most > 1 else len(self._served.union(self._waiting))

    def throttled(self, now_ns: int) -> dict[Tenant, int]:
        """The throttled clients, each with the end of its throttling."""
        if not self._throttled_until_ns:
            return {}
        throttled = {client: self.throttled_until_ns(client) for client in self._throttled_until_ns}
        return {client: until_ns for client, until_ns in throttled.items() if until_ns > now_ns}

    def throttled_until_ns(self, client: Tenant) -> int:
        """When the client may be served again, unless other clients ask meanwhile; in the past if not throttled."""
        until_ns = self._throttled_until_ns.get(client, 0)
        if len(self._waiting) > (client in self._waiting):
            return until_ns
        others_ns = self._others_ns if client == self._latest else self._latest_ns
        return min(until_ns, others_ns + QUIET_NS)

    def may_be_throttled_elsewhere(self, client: Tenant, now_ns: int) -> bool:
        """Whether another replica, which was busy at other times, may be throttling the client now."""
        return client in self._throttled_until_ns and now_ns < self._throttled_until_ns[client] + _RECENT_NS

    def _advance_window(self, now_ns: int) -> None:
        if now_ns < self._began_ns + WINDOW_NS:
            return
        is_next = now_ns < self._began_ns + 2 * WINDOW_NS
        self._before_ns = self._took_ns if is_next else {}
        self._total_before_ns = self._total_ns if is_next else 0
        self._took_ns, self._total_ns = {}, 0
        self._served = set(self._before_ns)
        self._began_ns = now_ns
        recent_ns = now_ns - _RECENT_NS
        self._throttled_until_ns = {
            client: until for client, until in self._throttled_until_ns.items() if until > recent_ns
        }
