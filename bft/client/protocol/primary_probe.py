"""Chooses which requests a client sends to all replicas immediately, so that the backups can time the primary.

A primary can delay a request that no backup knows about until the client retransmits it. If the backups have the
request too, they measure the delay and replace a primary that is slow for no reason (`slow_primary` in `bft.core`).
Sending a request to all replicas costs n - 1 extra messages in each direction, so only a random sample is sent that
way: a few requests while all is well, and more while requests are taking longer than before. When many requests are
outstanding, sampling about one of them is enough, so an overloaded cluster receives no additional load.

A primary gains nothing by being fast only while the backups are watching. Requests sent to all replicas are then much
faster than the others, so the client starts sending nearly every request to all. The next few requests after a
retransmission are also sent to all, because the backups saw the retransmitted request late and concluded that the
primary was prompt. Here too, about one of many concurrent requests is enough, since an overloaded cluster causes many
retransmissions.
"""

from collections.abc import Callable
from random import SystemRandom
from typing import Final

_USUAL: Final = 1 / 16
_SLOW: Final = 1 / 4  # not more, because a slow cluster may be overloaded
_SUSPECTED: Final = 15 / 16  # not all, so that the client notices when the primary stops delaying
_SLOW_FACTOR: Final = 4  # a slow request takes this many times as long as other requests
_AFTER_RETRY: Final = 4  # requests that go to all after a retransmission
_NEVER_SLOW_S: Final = 0.05


class PrimaryProbe:
    """Chooses the requests that one client sends to all replicas. Times are in seconds."""

    def __init__(self, chance: Callable[[], float] | None = None) -> None:
        self._chance = chance or SystemRandom().random  # so that the primary cannot predict the choice
        self._quickest: float | None = None  # among the recent requests
        self._latest = 0.0
        self._after_retry = 0  # how many of the next requests count as coming after a retransmission
        self._smoothed: dict[bool, float] = {}  # latency, by whether the request went to all

    @property
    def fraction(self) -> float:
        """The fraction of requests that are currently sent to all replicas."""
        known = self._smoothed.get(True)
        unknown = self._smoothed.get(False)
        if known is not None and unknown is not None and _is_longer(unknown, known):
            return _SUSPECTED
        return _SLOW if self._quickest is not None and _is_longer(self._latest, self._quickest) else _USUAL

    def chooses(self, *, outstanding: int = 1) -> bool:
        """Decide whether to send the next request to all. `outstanding` counts it and all unanswered requests."""
        is_after_retry = self._after_retry > 0
        self._after_retry = max(0, self._after_retry - 1)
        fraction = self.fraction
        most = 1.0 if fraction == _SUSPECTED else 1 / outstanding
        return self._chance() < min(1.0 if is_after_retry else fraction, most)

    def observe(self, took: float, *, to_all: bool, retried: bool) -> None:
        """Record the latency of a request, from its first transmission to its outcome."""
        if retried:
            self._after_retry = _AFTER_RETRY
        self._latest = took
        if self._quickest is None or took < self._quickest:
            self._quickest = took
        else:
            self._quickest += (took - self._quickest) / 1024
        smoothed = self._smoothed.get(to_all, took)
        self._smoothed[to_all] = smoothed + (took - smoothed) / 8


def _is_longer(one: float, other: float) -> bool:
    return one > max(_NEVER_SLOW_S, _SLOW_FACTOR * other)
