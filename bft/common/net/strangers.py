"""The shared account for all connections that are not open yet, and for connections to the monitoring port.

Every connection starts as a stranger, so this account cannot refuse connections or stop reading for long.  At its
memory limit it evicts connections, and when it exceeds its share of the time it only slows down their turns.  Both are
done by network and address, so an attacker mostly evicts and delays its own connections, no matter how many addresses
its network has.

When hundreds of clients connect at once, equal turns would let all their handshakes time out half done.  A handshake
that has begun therefore goes first, and one that succeeds is paid for with idle time instead of the share.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from ipaddress import IPv6Address
from typing import Final, Protocol

from bft.common.net.allowance import Allowance
from bft.common.net.clock import Clock
from bft.protocol.messages import ReplicaId
from bft.protocol.parameters import MS, SECOND

STRANGER_BYTES: Final = 128 << 10  # a TLS handshake, or the head of an HTTP request
STRANGERS_BYTES_MAX: Final = 256 * STRANGER_BYTES
EVICTED: Final = "evicted for another stranger"
_PART: Final = 8  # all strangers together get an eighth of the time
_TURNS_NS: Final = MS // 2  # per call to `serve`, because the replica's rounds have to wait meanwhile
_HANDSHAKE_TURNS: Final = 4  # enough for any correct handshake, so a stranger that trickles bytes loses its priority
_STALE_NS: Final = 4 * SECOND  # a caller gives up after five to six, and the answer must still reach it


class Stranger(Protocol):
    """A connection whose other end has not been identified."""

    @property
    def is_silent(self) -> bool:
        """Whether the other end dialled and has sent nothing."""
        ...

    @property
    def buffered_bytes(self) -> int:
        """The size of the unread input and the unsent output, which is charged in addition to `STRANGER_BYTES`.

        It is read after each turn.  A stranger whose buffers grow at any other time must call `Strangers.on_buffered`.
        """
        ...

    def advance(self) -> None:
        """Read and process one piece of input of bounded size."""
        ...

    def close(self, reason: str = "") -> None: ...


class OtherWork(Protocol):
    """The work of the process that has to wait during the strangers' turns.  Times are monotonic."""

    def wait_ns(self, now_ns: int) -> int:
        """Return 0 if a turn may begin, and otherwise how long to wait before asking again."""
        ...

    def on_interrupted(self, began_ns: int, ended_ns: int) -> None: ...

    def take_idle(self, wanted_ns: int) -> int:
        """Use up to `wanted_ns` of the time for which the process was recently idle, and return the amount."""
        ...


class _NoOtherWork:
    """For a process without rounds."""

    def wait_ns(self, now_ns: int) -> int:
        return 0

    def on_interrupted(self, began_ns: int, ended_ns: int) -> None:
        pass

    def take_idle(self, wanted_ns: int) -> int:
        return wanted_ns


class _Order(Enum):
    """Which stranger comes first."""

    SMALLEST_NETWORK = auto()  # after the peers' hosts; neither waits for every attacking network
    UNDER_WAY = auto()
    NEXT_NETWORK = auto()  # so that no network starves


_ORDERS: Final = tuple(_Order)
_SMALLEST_NETWORK, _UNDER_WAY, _ = _ORDERS


@dataclass(slots=True)
class _Place:
    """Where a stranger comes from, and what it has used."""

    host: str
    network: str  # with the local port
    address: str  # the host with the local port
    turns: int = 0
    took_ns: int = 0
    is_identified: bool = False

    @property
    def is_under_way(self) -> bool:
        return 0 < self.turns < _HANDSHAKE_TURNS


class Strangers:
    """Bounds the memory and time used by unidentified connections.  `wake` must schedule a call to `serve`."""

    def __init__(
        self,
        clock: Clock,
        wake: Callable[[], None],
        bytes_max: int = STRANGERS_BYTES_MAX,
        other_work: OtherWork | None = None,
    ) -> None:
        self._clock = clock
        self._wake = wake
        self._bytes_max = bytes_max
        self._other_work = other_work or _NoOtherWork()
        self._places: dict[Stranger, _Place] = {}  # the oldest first
        self._counts: Counter[str] = Counter()  # by network, and by address
        self._buffered: dict[Stranger, int] = {}  # in bytes, as last reported
        self._ready: dict[Stranger, int] = {}  # since when each has been waiting for a turn, the longest first
        self._turns = 0  # so far
        self._last_turns: dict[str, int] = {}  # by network: the value of `_turns` when it was last served, or appeared
        self._peer_hosts: dict[tuple[ReplicaId, bool], str] = {}  # the latest, by peer and whether it was dialled
        self._allowance = Allowance()

    def __len__(self) -> int:
        return len(self._places)

    def add(self, stranger: Stranger, address: str, port: int = 0) -> None:
        """Add a new connection to the local `port`, evicting another stranger if necessary.

        Each port is counted separately, because behind a proxy a flood of clients has the same address as the health
        probes and the peers.
        """
        self._make_room(STRANGER_BYTES)
        place = self._places[stranger] = _Place(address, f"{network_of(address)} {port}", f"{address} {port}")
        self._counts.update((place.network, place.address))
        self._last_turns.setdefault(place.network, self._turns)

    def on_identified(self, stranger: Stranger, peer: ReplicaId | None = None, *, is_dialled: bool = False) -> None:
        """Note that the stranger has shown a valid certificate and HELLO in this turn.  Call this before `remove`."""
        place = self._places[stranger]
        place.is_identified = True
        if peer is not None:
            self._peer_hosts[peer, is_dialled] = place.host

    def remove(self, stranger: Stranger) -> None:
        """Forget a stranger whose connection has opened or closed.  It is safe to call this more than once."""
        place = self._places.pop(stranger, None)
        if place is None:
            return
        self._buffered.pop(stranger, None)
        self._ready.pop(stranger, None)
        for counted in (place.network, place.address):
            self._counts[counted] -= 1
            if not self._counts[counted]:
                del self._counts[counted]
        if place.network not in self._counts:
            del self._last_turns[place.network]

    def close(self) -> None:
        """Close every connection."""
        for stranger in tuple(self._places):
            stranger.close()

    def on_readable(self, stranger: Stranger) -> None:
        """Queue a stranger for a turn, unless it has left.  A connection can report input while it is closing."""
        if stranger in self._places:
            self._ready.setdefault(stranger, self._clock.monotonic_ns())
            self._wake()

    def on_buffered(self, stranger: Stranger) -> None:
        """Charge a stranger for its current buffers, evicting strangers if necessary, possibly including this one."""
        if stranger in self._places:
            self._buffered[stranger] = stranger.buffered_bytes
            self._make_room(0)

    def serve(self) -> int | None:
        """Give some strangers a turn, and return the monotonic time at which to call again.

        A result of 0 means immediately, and None means not until `wake` is called.
        """
        began_ns = now_ns = self._clock.monotonic_ns()
        while self._ready and self._due_ns(now_ns) <= now_ns < began_ns + _TURNS_NS:
            now_ns = self._run_turn(now_ns)
        if now_ns > began_ns:
            self._other_work.on_interrupted(began_ns, now_ns)
        if not self._ready:
            return None
        due_ns = self._due_ns(now_ns)
        return due_ns if due_ns > now_ns else 0

    def _due_ns(self, now_ns: int) -> int:
        return max(self._allowance.allowed_from_ns, now_ns + self._other_work.wait_ns(now_ns))

    def _run_turn(self, began_ns: int) -> int:
        """Give one stranger a turn, charge for it, and return when it ended."""
        stranger = self._next_to_serve(began_ns)
        place = self._places[stranger]
        del self._ready[stranger]
        self._turns += 1
        self._last_turns[place.network] = self._turns
        place.turns += 1
        stranger.advance()
        self.on_buffered(stranger)
        now_ns = self._clock.monotonic_ns()
        place.took_ns += now_ns - began_ns
        refund_ns = self._other_work.take_idle(place.took_ns) if place.is_identified else 0
        self._allowance.charge(now_ns - began_ns - refund_ns, part=_PART, now_ns=now_ns)
        return now_ns

    def _next_to_serve(self, now_ns: int) -> Stranger:
        """Choose by three orders in rotation, so that an attacker that exploits one of them still leaves the others.

        A stale caller is about to give up, and comes after its equals.  Otherwise a long queue would serve only those.
        """
        order = _ORDERS[self._turns % len(_ORDERS)]
        peer_hosts = set(self._peer_hosts.values())

        def rank(stranger: Stranger) -> tuple[int, ...]:
            place = self._places[stranger]
            is_unknown = place.host not in peer_hosts
            size = self._counts[place.network]
            last_turn = self._last_turns[place.network]
            is_stale = now_ns - self._ready[stranger] >= _STALE_NS
            if order is _SMALLEST_NETWORK:
                return is_unknown, size, not place.is_under_way, is_stale, last_turn
            if order is _UNDER_WAY:
                return not place.is_under_way, is_unknown, size, is_stale, last_turn
            return is_stale, last_turn, not place.is_under_way

        return min(self._ready, key=rank)

    def _make_room(self, size: int) -> None:
        """Evict strangers until `size` more bytes fit."""
        while self._places and self._used_bytes() + size > self._bytes_max:
            evicted = self._next_to_evict()
            self.remove(evicted)
            evicted.close(EVICTED)

    def _used_bytes(self) -> int:
        return STRANGER_BYTES * len(self._places) + sum(self._buffered.values())

    def _next_to_evict(self) -> Stranger:
        """Choose from the network with the most strangers, and from the address with the most in that network.

        Silent connections go first.  Otherwise the oldest goes, either of those that have had a turn or of those that
        have not, whichever are more.  So a crowd does not evict the handshakes that have begun, and stalled handshakes
        leave room for new ones.

        During a flood this runs for every new connection and is not charged to anyone, so it narrows down the
        candidates by their counts before it asks any of them a question.
        """
        counts = self._counts
        most_in_a_network = max(counts.values())  # an address never has more than its network
        by_network = [
            (each, counts[place.address])
            for each, place in self._places.items()
            if counts[place.network] == most_in_a_network
        ]
        most_at_an_address = max([count for _, count in by_network])
        candidates = [each for each, count in by_network if count == most_at_an_address]
        waiting = [each for each in candidates if not self._places[each].turns]
        begun = [each for each in candidates if self._places[each].turns]
        return next((each for each in waiting if each.is_silent), max(waiting, begun, key=len)[0])


def network_of(address: str) -> str:
    """Return the block of addresses that one party can easily obtain: the /24 for IPv4, or the /48 for IPv6."""
    if "." in address or ":" not in address:  # or a host name
        return f"{address.rpartition('.')[0]}.*"
    return f"{IPv6Address(address.partition('%')[0]).exploded[:14]}:*"
