"""The simulated network, with limited bandwidth and seeded delay, loss, duplication, reordering, cuts and holds."""

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from typing import Any, Final

from bft.common.codec import MessageType
from bft.sim.options import SimOptions
from bft.sim.scheduler import Scheduler

type Address = int  # identifies a machine across all epochs; the initial replicas are 0..n-1
type Link = tuple[Address, Address]  # directed: source, target
type Call = Callable[..., None]

FIRST_NEWCOMER: Final[Address] = 50
FIRST_CLIENT: Final[Address] = 100


@dataclass(slots=True, eq=False)
class Hold:
    """Holds back certain kinds of frames on certain links.  When the hold ends, they all arrive at the same moment."""

    links: frozenset[Link]
    kinds: frozenset[int]  # `MessageType` values
    drops: bool  # the frames never arrive
    delay_ns: int = 0  # if positive, each frame is delayed by this much instead of being held
    frames: list[tuple[Link, Call, tuple[Any, ...]]] = field(default_factory=list)


class SimulatedNetwork:
    """A network that delivers messages through callbacks.

    Like TCP, each link preserves the order of its messages, unless a fault reorders or holds them.
    """

    def __init__(self, scheduler: Scheduler, options: SimOptions) -> None:
        self._scheduler = scheduler
        self._chance = scheduler.random.random
        self._loss = self._duplicate = self._reorder = 0.0
        self._delay_ns = options.delay_ns
        self._transfer_delay_ns = options.transfer_delay_ns
        self._cut: Counter[Link] = Counter()  # how many partitions cut each link
        self._holds: list[Hold] = []
        self._last_arrival: dict[Link, int] = {}  # on each directed link
        self._options = options
        self._busy_until_ns: dict[Link | Address, int] = {}  # per queue; a queue sends one message at a time
        #: Sees each message and whether it is lost, and returns the call that delivers it instead.
        self.tap: Callable[[Link, Any, Call, bool], Call] | None = None
        if not options.prologue:
            self.begin_faults()

    def begin_faults(self) -> None:
        """Start losing, duplicating and reordering messages."""
        self._loss = self._options.loss
        self._duplicate = self._options.duplicate
        self._reorder = self._options.reorder

    def connects(self, a: Address, b: Address) -> bool:
        """Return whether messages can pass between `a` and `b` in both directions."""
        return (a, b) not in self._cut and (b, a) not in self._cut

    def sent_ns(self, source: Address, target: Address, size: int) -> int:
        """Return the time at which the link would finish sending one more message of `size` bytes."""
        free_ns = max(self._scheduler.now_ns, self._busy_until_ns.get(self._queue(source, target), 0))
        return free_ns + self._options.sending_ns(size)

    def _queue(self, source: Address, target: Address) -> Link | Address:
        return source if self._options.shared_uplink else (source, target)

    def transmit(
        self, source: Address, target: Address, deliver: Call, *args: Any, size: int = 0, kind: int = 0
    ) -> None:
        """Send a message, calling `deliver(*args)` when it arrives.  If the message is a frame, that comes last.

        Faults may delay, duplicate or drop the message.  `kind` is the type of the frame.
        """
        link = source, target
        chance = self._chance
        is_lost = link in self._cut or bool(self._loss and chance() < self._loss)
        sent_ns = self._scheduler.now_ns
        if kind == MessageType.STATE_CHUNK:
            sent_ns += self._transfer_delay_ns
        held_by = None
        for hold in self._holds:
            if kind in hold.kinds and link in hold.links:
                sent_ns += hold.delay_ns
                if hold.drops or not hold.delay_ns:
                    held_by = hold
                    is_lost |= hold.drops
                    break
        if self.tap is not None:
            deliver = self.tap(link, args[-1], deliver, is_lost)
        if is_lost:
            return
        if held_by is not None:
            held_by.frames.append((link, deliver, args))
            return
        if self._options.link_mbit_per_s and size:
            sent_ns = self._busy_until_ns[self._queue(source, target)] = self.sent_ns(source, target, size)
        if self._duplicate and chance() < self._duplicate:
            self._scheduler.at(self._arrival_ns(link, sent_ns), deliver, *args)
        self._scheduler.at(self._arrival_ns(link, sent_ns), deliver, *args)

    def deliver_now(self, source: Address, target: Address, deliver: Call, *args: Any) -> None:
        """Deliver a frame immediately and in spite of all faults, as an attacker who owns the network can."""
        if self.tap is not None:
            deliver = self.tap((source, target), args[-1], deliver, False)
        deliver(*args)

    def _arrival_ns(self, link: Link, sent_ns: int) -> int:
        """Draw a message's arrival time.

        In a dense run this is the next beat.  Otherwise the delay ranges from a third of the mean to, rarely, three
        times the mean.
        """
        if beat_ns := self._options.beat_ns:
            arrival_ns = sent_ns - sent_ns % beat_ns + beat_ns
        elif not self._options.has_jitter:
            arrival_ns = sent_ns + self._delay_ns
        else:
            luck = self._chance()
            arrival_ns = sent_ns + int(self._delay_ns * (0.33 + 0.5 * luck + 0.15 * luck / (1.06 - luck)))
        if self._reorder and self._chance() < self._reorder:
            return arrival_ns + int(self._chance() * 10 * self._delay_ns)
        if not beat_ns:
            arrival_ns = self._last_arrival[link] = max(arrival_ns, self._last_arrival.get(link, 0))
        return arrival_ns

    def cut(self, links: Iterable[Link]) -> None:
        self._cut.update(links)

    def restore_links(self, links: Iterable[Link]) -> None:
        self._cut -= Counter(links)

    def hold(self, hold: Hold) -> None:
        self._holds.append(hold)

    def release(self, hold: Hold) -> None:
        self.end_hold(hold)
        self.deliver(hold.frames)

    def end_hold(self, hold: Hold) -> None:
        """Let later frames pass.  Those that were held arrive only when they are passed to `deliver`."""
        self._holds.remove(hold)

    def deliver(self, frames: Iterable[tuple[Link, Call, tuple[Any, ...]]]) -> None:
        for link, deliver, args in frames:
            self._scheduler.at(self._arrival_ns(link, self._scheduler.now_ns), deliver, *args)

    def heal(self, outsiders: Collection[Address] = ()) -> None:
        """Deliver every message from now on, in order and within a bound that the replicas do not know.

        Cuts and holds on links to or from the `outsiders` remain in place permanently.
        """

        def stays(link: Link) -> bool:
            return link[0] in outsiders or link[1] in outsiders

        self._loss = self._duplicate = self._reorder = 0.0
        self._cut = Counter(filter(stays, self._cut))
        if self._transfer_delay_ns:  # a transfer ends only if it is faster than the state changes
            self._scheduler.after(2 * self._options.request_timeout_ns, self._speed_up_transfers)
        for hold in self._holds:
            self.deliver([frame for frame in hold.frames if not stays(frame[0])])
        holds = [
            Hold(frozenset(filter(stays, hold.links)), hold.kinds, drops=not hold.delay_ns, delay_ns=hold.delay_ns)
            for hold in self._holds
        ]
        self._holds = [hold for hold in holds if hold.links]

    def _speed_up_transfers(self) -> None:
        self._transfer_delay_ns = 0
