"""Frames that wait for the node: a bounded queue for each sender, served round-robin.

When a queue is full, the node stops reading the sender's connection until half of the queue is served, and TCP slows
the sender down.  Replicas and clients have separate rings, so that many clients cannot crowd out the replicas' votes.

Turns alone are not fair, because frames differ: the answer to a question of 8 bytes takes as long as hundreds of votes.
So a round has a time budget for each replica and one for all clients, and a sender that took more than its share of the
time is throttled.  A replica's burst allowance is enough for several view changes.
"""

import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import Final

from msgspec import Struct

from bft.net.connection import Connection
from bft.scheduling.fair_share import FairShare

TURNS_NS: Final = 2_000_000  # a replica's budget in a round; the last turn may exceed the budget
CLIENT_TURNS_NS: Final = 10_000_000  # of all clients together: long enough for a burst of requests to become one batch
CHARGED_PART: Final = 4  # all replicas together may take this part of the time (1 / 4) with frames that are charged
SAVED_NS: Final = 12_000_000_000  # the burst allowance: an idle replica saves its share of at most so much time
THROTTLE_MAX_NS: Final = 500_000_000  # shorter than any timeout, even after a NEW-VIEW that took long
# The cost of decrypting and splitting a byte, or of encrypting and sending a byte.  An unsolicited long frame has no
# other cost, and a request for state or batches costs hardly more than the answer.
READING_NS: Final = 4


class Frame(Struct, frozen=True):
    """A frame and its origin."""

    source: "Sender"
    connection: Connection
    type: int
    body: bytes
    arrived_ns: int  # monotonic
    receiving_ns: int  # from the first byte to the last
    demanded_ns: int  # the source's `demanded_ns` at arrival

    @property
    def waits_since_ns(self) -> int:
        """The arrival time plus the delay that the sender caused with earlier useless frames."""
        return self.arrived_ns + self.source.demanded_ns - self.demanded_ns


@dataclass(slots=True, weakref_slot=True, eq=False, kw_only=True)
class Sender:
    """A replica, or a tenant with all its names, keys and connections."""

    replica: int | None  # None: a tenant
    name: str  # of the replica or the tenant
    items_max: int
    bytes_max: int
    frames: deque[Frame] = field(default_factory=deque)
    waiting_bytes: int = 0
    paused: list[Connection] = field(default_factory=list)  # not read from until the queue has capacity
    was_useful: bool = False  # whether the latest frame brought the protocol on; the node says so
    demanded_ns: int = 0  # the time that the sender's useless frames took so far
    charged_ns: int = 0  # the part of `demanded_ns` that was charged
    demanded_bytes: int = 0  # of useless frames not yet charged, and of the answers
    throttled_until_ns: int = 0  # monotonic; the further in the past, the larger the allowed burst

    @property
    def has_capacity(self) -> bool:
        return len(self.frames) <= self.items_max // 2 and self.waiting_bytes <= self.bytes_max // 2

    def charge(self, took_ns: int, *, size: int, senders: int) -> None:
        """Charge for a frame of `size` bytes, the answer included. Each of the `senders` has an equal share."""
        now_ns = time.monotonic_ns()
        cost_ns = took_ns + size * READING_NS
        until_ns = max(self.throttled_until_ns, now_ns - SAVED_NS) + CHARGED_PART * senders * cost_ns
        self.throttled_until_ns = min(until_ns, now_ns + THROTTLE_MAX_NS)


class Inbox:
    """All queues. `wake` is called when frames arrive; `shares` says which tenants are throttled."""

    def __init__(self, wake: Callable[[], None], shares: FairShare | None = None) -> None:
        self._wake = wake
        self._shares = shares or FairShare()
        self._replicas: deque[Sender] = deque()  # senders with frames, in serving order
        self._clients: deque[Sender] = deque()
        self.clients_served_ns = 0  # when the clients' last part of a round ended, monotonic
        self.owed_ns = 0  # to the clients in this round: as long as other work kept their frames waiting

    def __len__(self) -> int:
        return sum(len(source.frames) for ring in (self._replicas, self._clients) for source in ring)

    def __bool__(self) -> bool:
        """Whether a sender may be served now."""
        return self.throttle_ns == 0

    def has_frames(self) -> bool:
        """Whether any frame waits, even from a throttled sender."""
        return bool(self._replicas or self._clients)

    @property
    def throttle_ns(self) -> int | None:
        """How long until a sender with frames may be served; None: no sender has any."""
        if not self.has_frames():
            return None
        until_ns = min(
            [self._throttled_until_ns(source) for ring in (self._clients, self._replicas) for source in ring]
        )
        return max(0, until_ns - time.monotonic_ns())

    def charge(self, tenant: str, took_ns: int) -> None:
        """Charge the tenant for work other than handling frames."""
        self._shares.charge(tenant, took_ns, now_ns=time.monotonic_ns(), asked=False)

    def put(self, source: Sender, connection: Connection, frames: list[tuple[int, bytes]]) -> None:
        """Queue a sender's frames; stops reading the connection when the queue is full."""
        if not source.frames:
            (self._clients if source.replica is None else self._replicas).append(source)
        now_ns, receiving_ns = time.monotonic_ns(), connection.receiving_ns
        for type_, body in frames:
            source.frames.append(Frame(source, connection, type_, body, now_ns, receiving_ns, source.demanded_ns))
            receiving_ns = 0
            source.waiting_bytes += len(body)
        is_full = len(source.frames) >= source.items_max or source.waiting_bytes >= source.bytes_max
        if is_full and connection not in source.paused:
            connection.pause_reading()
            source.paused.append(connection)
        self._wake()

    def forget(self, source: Sender, connection: Connection) -> None:
        """Drop a closed connection's frames, so that a sender that connects again and again fills only one queue."""
        if not source.frames:
            return
        source.frames = deque(frame for frame in source.frames if frame.connection is not connection)
        source.waiting_bytes = sum(len(frame.body) for frame in source.frames)
        if not source.frames:
            (self._clients if source.replica is None else self._replicas).remove(source)
        if connection in source.paused:
            source.paused.remove(connection)
        _resume(source)

    def take(self, *, from_replicas: int, from_clients: int, longer_alone: int = 1) -> Iterator[Frame]:
        """The next round's frames, up to the limits: round-robin, until the time budgets are used up.

        The time until the caller asks for the next frame, or for no more, counts as the time that the frame took. If
        only a single tenant was active lately, that tenant gets `longer_alone` times the frames and the time.  The
        first frame of another tenant may wait for one such round.
        """
        of_replicas = self._serve_replicas(from_replicas)
        if not self._clients:
            return of_replicas
        times = 1 if len(self._clients) > 1 or self._shares.is_contended else longer_alone
        return chain(of_replicas, self._serve_clients(times * from_clients, times * CLIENT_TURNS_NS))

    def _serve_replicas(self, limit: int) -> Iterator[Frame]:
        """A replica that is served once may use its whole budget, because a round for each frame would cost more."""
        left_ns: dict[Sender, int] = {}  # of each replica's budget
        began_ns = time.monotonic_ns()
        for _ in range(limit):
            for source in self._replicas:
                if left_ns[source] > 0 if source in left_ns else source.throttled_until_ns <= began_ns:
                    break
            else:
                return
            frame = _take_frame(self._replicas, source)
            try:
                yield frame
            finally:  # also when the caller wants no more
                now_ns = time.monotonic_ns()
                took_ns, began_ns = now_ns - began_ns, now_ns
                left_ns[source] = left_ns.get(source, TURNS_NS) - took_ns
                if not source.was_useful:
                    source.demanded_ns += took_ns
                    source.demanded_bytes += len(frame.body)

    def _serve_clients(self, limit: int, budget_ns: int) -> Iterator[Frame]:
        """A tenant pays in CPU time: by the wall clock, any other process could make a tenant seem heavy.

        The clients get as much time as other work kept their frames waiting.  Otherwise a faulty primary with expensive
        batches could make a correct client's frame wait one long round for each hostile tenant.
        """
        now_ns, cpu_ns = time.monotonic_ns(), time.thread_time_ns()
        ready_ns = [max(each.frames[0].arrived_ns, self._throttled_until_ns(each)) for each in self._clients]
        self.owed_ns = max(0, now_ns - max(min(ready_ns, default=now_ns), self.clients_served_ns))
        until_ns = now_ns + max(budget_ns, self.owed_ns)
        for _ in range(limit):
            source = next((each for each in self._clients if self._throttled_until_ns(each) <= now_ns), None)
            if source is None or now_ns >= until_ns:
                return
            frame = _take_frame(self._clients, source)
            try:
                yield frame
            finally:
                began_ns, now_ns, cpu_ns = cpu_ns, time.monotonic_ns(), time.thread_time_ns()
                self._shares.charge(source.name, cpu_ns - began_ns + READING_NS * len(frame.body), now_ns=now_ns)
                self.clients_served_ns = now_ns

    def _throttled_until_ns(self, source: Sender) -> int:
        return source.throttled_until_ns if source.replica is not None else self._shares.throttled_until_ns(source.name)


def _take_frame(ring: deque[Sender], source: Sender) -> Frame:
    """The sender's next frame; the sender goes to the end of the ring."""
    ring.remove(source)
    frame = source.frames.popleft()
    source.waiting_bytes -= len(frame.body)
    if source.frames:
        ring.append(source)
    _resume(source)
    return frame


def _resume(source: Sender) -> None:
    if source.paused and source.has_capacity:
        for connection in source.paused:
            connection.resume_reading()
        source.paused.clear()
