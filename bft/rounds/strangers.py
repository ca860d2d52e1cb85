"""The shared account for all connections that are not open yet, and for connections to the monitoring port.

Every connection starts as a stranger, so this account cannot refuse connections or stop reading for long.  At its
memory limit it evicts connections, and when it exceeds its share of the time it only slows down their turns.  Both are
done by network and address, so an attacker mostly evicts and delays its own connections, no matter how many addresses
its network has.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable
from ipaddress import IPv6Address
from typing import Final, Protocol

from bft.protocol.parameters import MS
from bft.rounds.allowance import Allowance
from bft.rounds.clock import Clock

STRANGER_BYTES: Final = 128 << 10  # a TLS handshake, or the head of an HTTP request
STRANGERS_BYTES_MAX: Final = 256 * STRANGER_BYTES
EVICTED: Final = "evicted for another stranger"
_PART: Final = 8  # all strangers together get an eighth of the time
_TURNS_NS: Final = MS // 2  # per call to `serve`, because the replica's rounds have to wait meanwhile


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


class Strangers:
    """Bounds the memory and time used by unidentified connections.  `wake` must schedule a call to `serve`."""

    def __init__(self, clock: Clock, wake: Callable[[], None], bytes_max: int = STRANGERS_BYTES_MAX) -> None:
        self._clock = clock
        self._wake = wake
        self._bytes_max = bytes_max
        self._places: dict[Stranger, tuple[str, str]] = {}  # network and address, the oldest first
        self._counts: Counter[str] = Counter()  # by network, and by address
        self._buffered: dict[Stranger, int] = {}  # in bytes, as last reported
        self._ready: OrderedDict[str, dict[Stranger, None]] = OrderedDict()  # by network, in serving order
        self._allowance = Allowance()

    def __len__(self) -> int:
        return len(self._places)

    def add(self, stranger: Stranger, address: str, port: int = 0) -> None:
        """Add a new connection to the local `port`, evicting another stranger if necessary.

        Each port is counted separately, because behind a proxy a flood of clients has the same address as the health
        probes and the peers.
        """
        self._make_room(STRANGER_BYTES)
        place = self._places[stranger] = f"{network_of(address)} {port}", f"{address} {port}"
        self._counts.update(place)

    def remove(self, stranger: Stranger) -> None:
        """Forget a stranger whose connection has opened or closed.  It is safe to call this more than once."""
        place = self._places.pop(stranger, None)
        if place is None:
            return
        self._buffered.pop(stranger, None)
        for counted in place:
            self._counts[counted] -= 1
            if not self._counts[counted]:
                del self._counts[counted]
        ready = self._ready.get(place[0])
        if ready is not None:
            ready.pop(stranger, None)
            if not ready:
                del self._ready[place[0]]

    def close(self) -> None:
        """Close every connection."""
        for stranger in tuple(self._places):
            stranger.close()

    def on_readable(self, stranger: Stranger) -> None:
        """Queue a stranger for a turn, unless it has left.  A connection can report input while it is closing."""
        if stranger in self._places:
            network, _ = self._places[stranger]
            self._ready.setdefault(network, {})[stranger] = None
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
        while self._ready and self._allowance.throttled_until_ns <= now_ns < began_ns + _TURNS_NS:
            network, ready = self._ready.popitem(last=False)
            stranger = next(iter(ready))
            del ready[stranger]
            if ready:
                self._ready[network] = ready
            stranger.advance()
            self.on_buffered(stranger)
            before_ns = now_ns
            now_ns = self._clock.monotonic_ns()
            self._allowance.charge(now_ns - before_ns, part=_PART, now_ns=now_ns)
        if not self._ready:
            return None
        until_ns = self._allowance.throttled_until_ns
        return until_ns if until_ns > now_ns else 0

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

        Silent connections go first, and then the oldest.  During a flood this runs for every new connection and is not
        charged to anyone, so it narrows down the candidates by their counts before it asks any of them a question.
        """
        counts = self._counts
        most_in_a_network = max(counts.values())  # an address never has more than its network
        by_network = [
            (each, counts[address])
            for each, (network, address) in self._places.items()
            if counts[network] == most_in_a_network
        ]
        most_at_an_address = max([count for _, count in by_network])
        candidates = [each for each, count in by_network if count == most_at_an_address]
        return next((each for each in candidates if each.is_silent), candidates[0])


def network_of(address: str) -> str:
    """Return the block of addresses that one party can easily obtain: the /24 for IPv4, or the /48 for IPv6."""
    if "." in address or ":" not in address:  # or a host name
        return f"{address.rpartition('.')[0]}.*"
    return f"{IPv6Address(address.partition('%')[0]).exploded[:14]}:*"
