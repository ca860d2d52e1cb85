"""Retransmission timeouts and backoff."""

from collections.abc import Callable
from dataclasses import dataclass
from random import uniform

type Jitter = Callable[[float], float]

_INITIAL_S = 1.0
_GRANULARITY_S = 0.25  # a replica that takes this much longer than usual may just be busy
_CEILING_S = 4.0


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicy:
    """Controls when an unanswered request is retransmitted to all replicas.

    A request executes at most once, however often it is retransmitted. The delay starts at `first_s` and doubles up to
    `ceiling_s`. If `first_s` is None, the initial delay is based on measured round-trip times, and for a small request
    it is at most a quarter of the cluster's request timeout. In either case, a small request is first retransmitted
    sooner if it takes three times as long as usual.

    `jitter` randomises each delay, so that clients that failed together do not all retry together. For example, 0.25
    scales each delay to between 75% and 125% of its length. Invalid values raise ValueError.
    """

    first_s: float | None = None
    ceiling_s: float = 4.0
    jitter: float = 0.25

    def __post_init__(self) -> None:
        if not (self.ceiling_s > 0 and 0 <= self.jitter < 1 and (self.first_s is None or self.first_s > 0)):
            raise ValueError(
                "first_s and ceiling_s must be positive, and jitter must be at least 0 and less than 1, got "
                f"first_s={self.first_s}, ceiling_s={self.ceiling_s}, jitter={self.jitter}"
            )

    def spread(self, delay: float) -> float:
        return delay * uniform(1 - self.jitter, 1 + self.jitter)  # noqa: S311 (not used for security)


class RoundTrip:
    """Estimates the retransmission timeout from measured round trips.  RFC 6298 §2

    Deviation (§2): G is 0.25 s, to tolerate a slow disk or a busy core even after many identical round trips.
    """

    def __init__(self) -> None:
        self.smoothed: float | None = None  # seconds
        self._variation = 0.0

    def observe(self, sample: float) -> None:
        """Record the round-trip time of a request."""
        if self.smoothed is None:
            self.smoothed = sample
            self._variation = sample / 2
        else:
            self._variation += (abs(self.smoothed - sample) - self._variation) / 4
            self.smoothed += (sample - self.smoothed) / 8

    @property
    def timeout(self) -> float:
        """The number of seconds after which an unanswered request is retransmitted."""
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
