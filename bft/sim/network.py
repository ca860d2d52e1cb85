"""The links between replicas and clients: seeded delay, loss, duplication, reordering, and directed cuts."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import starmap
from typing import Any

from bft.sim.options import SimOptions
from bft.sim.scheduler import Scheduler

Address = int  # replicas are 0..n-1, clients have higher addresses
Call = Callable[..., None]


class Network:
    """Delivers by calling.  Each link keeps messages in order, as TCP does, unless reordering is on."""

    def __init__(self, scheduler: Scheduler, options: SimOptions) -> None:
        self._scheduler = scheduler
        self._chance = scheduler.random.random
        self._loss = options.loss
        self._duplicate = options.duplicate
        self._reorder = options.reorder
        self._delay_ns = options.delay_ns
        self._cut: dict[int, int] = {}  # directed link -> how many partitions cut the link
        self._last_arrival: dict[int, int] = {}  # on each directed link
        self.sent = 0
        self.lost = 0

    def transmit(self, source: Address, target: Address, deliver: Call, *args: Any) -> None:
        """Call `deliver(*args)` when the message arrives: once, later, twice or never."""
        self.sent += 1
        link = _link(source, target)
        chance, scheduler = self._chance, self._scheduler
        if (self._cut and link in self._cut) or (self._loss and chance() < self._loss):
            self.lost += 1
            return
        copies = 2 if self._duplicate and chance() < self._duplicate else 1
        while copies:
            copies -= 1
            # between a third of the mean and three times as much, seldom that much
            luck = chance()
            arrival = scheduler.now_ns + int(self._delay_ns * (0.33 + 0.5 * luck + 0.15 * luck / (1.06 - luck)))
            if self._reorder and chance() < self._reorder:
                arrival += int(chance() * 10 * self._delay_ns)
            else:
                last = self._last_arrival.get(link)
                if last is not None and last > arrival:
                    arrival = last
                else:
                    self._last_arrival[link] = arrival
            scheduler.push(arrival, deliver, args)

    def cut(self, links: Iterable[tuple[Address, Address]]) -> None:
        for link in starmap(_link, links):
            self._cut[link] = self._cut.get(link, 0) + 1

    def mend(self, links: Iterable[tuple[Address, Address]]) -> None:
        for link in starmap(_link, links):
            count = self._cut.pop(link, 0)
            if count > 1:
                self._cut[link] = count - 1

    def heal(self) -> None:
        """From now on every message arrives, in order and within a bound that no replica knows."""
        self._loss = self._duplicate = self._reorder = 0.0
        self._cut.clear()


def _link(source: Address, target: Address) -> int:
    """A directed link as a number, which is found sooner than a pair."""
    return source << 16 | target
