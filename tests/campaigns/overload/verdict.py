"""Decide from the records of a scene whether the cluster withstood its overload, which began at time 0."""

from dataclasses import dataclass
from itertools import pairwise
from typing import Final

import numpy as np

from bft_bench.load.calls import Calls

TIMEOUT_S: Final = 5.0
RECOVERY_S: Final = 2 * TIMEOUT_S
_SAVED_VIEW_CHANGES: Final = 4  # an overload makes primaries look slow, and only the ration limits that
_VIEW_CHANGE_EVERY_S: Final = 5
_GOODPUT_MIN: Final = 0.8  # of the capacity
_SLOWDOWN_MAX: Final = 3  # of the median latency afterwards


def median_ms(calls: Calls) -> float:
    return float(np.median(calls.latency_ms))


@dataclass(frozen=True, slots=True)
class Result:
    """The observations of one scene."""

    capacity: float  # calls a second
    overload_s: float
    calls: Calls
    view: int  # the highest that any replica has asked for
    silent_replicas: int
    has_lost_lease: bool | None  # None: the service has no leases

    def goodput(self, begin_s: float, end_s: float) -> float:
        """Return the rate of the calls that succeeded in time, as a share of the capacity."""
        in_time = self.calls.where(self.calls.elapsed_ms <= 1000 * TIMEOUT_S)
        return len(in_time.succeeded_between(begin_s, end_s)) / (end_s - begin_s) / self.capacity

    @property
    def thirds(self) -> list[float]:
        """The goodput in each third of the overload, without the first timeout, in which no call can be late yet."""
        return [self.goodput(*period) for period in pairwise(np.linspace(TIMEOUT_S, self.overload_s, 4))]

    @property
    def before(self) -> Calls:
        return self.calls.where(self.calls.due_s < 0)

    @property
    def afterwards(self) -> Calls:
        return self.calls.where(self.calls.due_s >= self.overload_s + RECOVERY_S)

    def failures(self) -> list[str]:
        failed = {
            "goodput": min(self.thirds) <= _GOODPUT_MIN,
            "view changes": self.view > _SAVED_VIEW_CHANGES + self.overload_s / _VIEW_CHANGE_EVERY_S,
            "silent replica": self.silent_replicas > 0,
            "lease": self.has_lost_lease,
            "failures afterwards": not self.afterwards.is_ok.all(),
            "slow afterwards": median_ms(self.afterwards) > _SLOWDOWN_MAX * median_ms(self.before),
        }
        return [what for what, has_failed in failed.items() if has_failed]
