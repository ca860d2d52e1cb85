"""Whether build B differs from build A, judged from rounds of alternating turns.

The speed of a machine changes within seconds, and each start of a cluster differs a little.  So a turn of A is paired
with the adjacent turn of B; a round, a start of both clusters, counts as the mean of the middle half of the pairs; and
the interval is a bootstrap of the rounds' mean log ratio.  Plain percentiles are too narrow for few rounds and are
therefore expanded (Hesterberg 2015, "What Teachers Should Know About the Bootstrap").
"""

import math
import random
import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import NormalDist
from typing import Final, TypeAlias

ROUNDS_MIN: Final = 6
CONFIDENCE: Final = 0.95
Round: TypeAlias = Sequence[tuple[float, float]]  # figures of A and B next to each other

_RESAMPLES: Final = 2_000
_SEED: Final = 7  # equal figures give an equal answer
_NOISY: Final = 0.08  # standard deviation of the rounds: a difference of a tenth can hardly be seen


@dataclass(frozen=True, slots=True)
class Ratio:
    """B in units of A, with a confidence interval."""

    estimate: float
    low: float
    high: float
    noise: float  # standard deviation of the rounds' log ratios

    @property
    def differs(self) -> bool:
        return not self.low <= 1.0 <= self.high

    @property
    def noisy(self) -> bool:
        return self.noise > _NOISY

    def __str__(self) -> str:
        return f"{self.estimate:.3f} [{self.low:.3f}, {self.high:.3f}]"


def ratio(rounds: Sequence[Round], *, confidence: float = CONFIDENCE) -> Ratio:
    """The ratio of B to A.  Raises ValueError unless there are `ROUNDS_MIN` rounds of positive figures."""
    if len(rounds) < ROUNDS_MIN or any(not turns or min(map(min, turns)) <= 0 for turns in rounds):
        raise ValueError(f"at least {ROUNDS_MIN} rounds of positive figures are needed")
    logs = [_middle([math.log(b / a) for a, b in turns]) for turns in rounds]
    chance = random.Random(_SEED)
    means = sorted(statistics.fmean(chance.choices(logs, k=len(logs))) for _ in range(_RESAMPLES))
    left_out = int(_tail(len(logs), (1 - confidence) / 2) * _RESAMPLES)
    low = means[left_out]
    high = means[_RESAMPLES - 1 - left_out]
    return Ratio(math.exp(statistics.fmean(logs)), math.exp(low), math.exp(high), statistics.stdev(logs))


def _middle(values: Sequence[float]) -> float:
    """The mean of the middle half: nearly as steady as the mean, and hardly moved by outliers."""
    ordered = sorted(values)
    left_out = len(values) // 4
    return statistics.fmean(ordered[left_out : len(ordered) - left_out])


def _tail(count: int, share: float) -> float:
    """The share of the resampled means to leave out at each end, so that `share` of all series fall there."""
    return NormalDist().cdf(-math.sqrt(count / (count - 1)) * student(1 - share, count - 1))


def student(share: float, freedom: int) -> float:
    """The quantile of Student's t, from five degrees of freedom on (Abramowitz and Stegun 26.7.5)."""
    z = NormalDist().inv_cdf(share)
    return (
        z
        + (z**3 + z) / (4 * freedom)
        + (5 * z**5 + 16 * z**3 + 3 * z) / (96 * freedom**2)
        + (3 * z**7 + 19 * z**5 + 17 * z**3 - 15 * z) / (384 * freedom**3)
    )
