"""How long to wait before sending again."""

from collections.abc import Callable
from dataclasses import dataclass
from random import uniform

Jitter = Callable[[float], float]

_INITIAL_S = 1.0
_GRANULARITY_S = 0.25  # a replica that takes this much longer than usual may just be busy
_CEILING_S = 4.0


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicy:
    """When to retransmit an unanswered request to all replicas. A retransmitted request still executes only once.

    The pauses double from `first_s` to `ceiling_s`.  Without `first_s` the first pause follows the measured round
    trips, and for a small request is at most a quarter of the cluster's request timeout.  A `jitter` of 0.25 makes
    each pause 75 % to 125 % as long, so that clients that failed together do not return together.  Raises ValueError
    for values that cannot work.
    """

    first_s: float | None = None
    ceiling_s: float = 4.0
    jitter: float = 0.25

    def __post_init__(self) -> None:
        if not (self.ceiling_s > 0 and 0 <= self.jitter < 1 and (self.first_s is None or self.first_s > 0)):
            raise ValueError("first_s and ceiling_s must be positive, jitter at least 0 and below 1")

    def spread(self, delay: float) -> float:
        return delay * uniform(1 - self.jitter, 1 + self.jitter)  # noqa: S311 (this is no secret)


class RoundTrip:
    """Retransmission timeout from measured round trips.  RFC 6298 §2

    Deviation (§2): G is 0.25 s, to tolerate a slow disk or a busy core also after many equal round trips.
    """

    def __init__(self) -> None:
        self.smoothed: float | None = None  # seconds
        self._variation = 0.0

    def observe(self, sample: float) -> None:
        """Take the round trip of a request that was sent only once; after a retransmission a sample is ambiguous."""
        if self.smoothed is None:
            self.smoothed = sample
            self._variation = sample / 2
        else:
            self._variation += (abs(self.smoothed - sample) - self._variation) / 4
            self.smoothed += (sample - self.smoothed) / 8

    @property
    def timeout(self) -> float:
        """Seconds until a request without an answer is sent again."""
        if self.smoothed is None:
            return _INITIAL_S
        return min(self.smoothed + max(_GRANULARITY_S, 4 * self._variation), _CEILING_S)


class Backoff:
    """Delays that double from ``first`` to ``ceiling``."""

    def __init__(self, first: float, ceiling: float, jitter: Jitter = RetryPolicy().spread) -> None:
        self._first = first
        self._ceiling = max(first, ceiling)
        self._jitter = jitter
        self._next = first

    def next(self) -> float:
        delay = self._next
        self._next = min(self._ceiling, 2 * delay)
        return self._jitter(delay)

    def reset(self) -> None:
        self._next = self._first
