"""Chooses the requests that a client sends to all replicas at once, so that the backups can measure the primary.

A primary may delay a request that no backup knows of, until the client retransmits.  When the backups know the request
too, they measure the delay, and replace a primary that is slow without a reason (`slow_primary` in `bft.core`).
A request to all costs n - 1 messages more each way, so only a random sample goes to all: few requests while all is
well, more while requests take longer than before.  Of many concurrent requests about one is enough, so
an overloaded cluster gets no more load than before.

A primary that is fast only while the backups watch gains nothing: requests to all are then much faster than other
requests, so the client sends nearly every request to all.  After a retransmission the next few requests go to all as
well, because the backups saw the retransmitted request late and took the primary for prompt.  Here too about one of
many concurrent requests is enough: in an overloaded cluster many are retransmitted.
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
    """Chooses for one client; times in seconds."""

    def __init__(self, chance: Callable[[], float] | None = None) -> None:
        self._chance = chance or SystemRandom().random  # no primary can foresee the choice
        self._quickest: float | None = None  # of the recent requests
        self._latest = 0.0
        self._after_retry = 0  # how many of the next requests count as coming after a retransmission
        self._smoothed: dict[bool, float] = {}  # latency, by whether the request went to all

    @property
    def fraction(self) -> float:
        """The fraction of requests that go to all now."""
        known = self._smoothed.get(True)
        unknown = self._smoothed.get(False)
        if known is not None and unknown is not None and _is_longer(unknown, known):
            return _SUSPECTED
        return _SLOW if self._quickest is not None and _is_longer(self._latest, self._quickest) else _USUAL

    def chooses(self, *, outstanding: int = 1) -> bool:
        """Whether the next request goes to all. `outstanding` counts that request and all unanswered requests."""
        self._after_retry, is_after_retry = max(0, self._after_retry - 1), self._after_retry > 0
        fraction = self.fraction
        most = 1.0 if fraction == _SUSPECTED else 1 / outstanding
        return self._chance() < min(1.0 if is_after_retry else fraction, most)

    def observe(self, took: float, *, to_all: bool, retried: bool) -> None:
        """Note the latency of a request, from the first transmission to the outcome."""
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
