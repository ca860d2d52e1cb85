"""Measuring the common causes of a slow replica: its disk, its CPU, its links, its service, and throttling.

Each figure is the median of a few recent samples, so it follows a change within seconds but ignores a single hiccup.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from bft.common.config.status import THROTTLED_MAX, Delays, SlowOperation
from bft.protocol.cost import Tenant
from bft.protocol.messages import ReplicaId
from bft.protocol.parameters import MS, SECOND

_SAMPLES_MAX: Final = 7
_SAMPLES_MIN: Final = 3
_RECENT_NS: Final = 60 * SECOND
_SERVICE_MIN_NS: Final = 50 * MS  # between two samples; less than this slows nobody down
_UNDERCHARGED: Final = 10  # times the charge; an ordinary operation takes at most twice as long as its charge


class Totals(NamedTuple):
    """Running totals at one moment."""

    now_ns: int  # monotonic
    syncs: int = 0
    sync_ns: int = 0
    cpu_wait_ns: int = 0  # see `cpu_wait_ns`
    service_ns: int = 0  # the time spent in calls and queries of the service
    charged_ns: int = 0  # the time that they were charged for


def cpu_wait_ns() -> int:
    """Return how long the calling thread has waited for a CPU so far, or 0 if the kernel does not say."""
    try:
        return int(Path("/proc/thread-self/schedstat").read_bytes().split()[1])
    except OSError:
        return 0


class _RecentMedian:
    def __init__(self) -> None:
        self._samples: deque[tuple[int, int]] = deque(maxlen=_SAMPLES_MAX)  # each with its monotonic time

    def add(self, now_ns: int, value: int) -> None:
        self._samples.append((now_ns, value))

    def at(self, now_ns: int) -> int:
        """Return the median of the recent samples, or 0 if there are too few."""
        values = sorted([value for taken_ns, value in self._samples if taken_ns > now_ns - _RECENT_NS])
        return values[(len(values) - 1) // 2] if len(values) >= _SAMPLES_MIN else 0


class DelayMeter:
    """Turns periodic readings of the totals into the `delays` of the status."""

    def __init__(self) -> None:
        self._before: Totals | None = None
        self._sync_ns = _RecentMedian()
        self._cpu_wait_percent = _RecentMedian()
        self._late_ns = _RecentMedian()
        self._times_charge = _RecentMedian()  # only of the intervals in which the service was undercharged
        self._slow_operation = ""
        self._round_trips_ns: defaultdict[ReplicaId, _RecentMedian] = defaultdict(_RecentMedian)
        self._throttled_ns: Mapping[Tenant, int] = {}  # the totals at the previous sample
        self._throttled_percent: dict[Tenant, _RecentMedian] = {}

    def sample(
        self,
        totals: Totals,
        *,
        interval_ns: int,
        longest_operation: str,
        round_trips_ns: Mapping[ReplicaId, int],
        throttled_ns: Mapping[Tenant, int],
    ) -> None:
        """Add a sample that was due `interval_ns` after the previous one.

        `throttled_ns` contains the running total of each connected tenant.
        """
        before = self._before
        self._before = totals
        if before is None:
            return
        now_ns = totals.now_ns
        elapsed_ns = max(1, now_ns - before.now_ns)
        self._late_ns.add(now_ns, max(0, elapsed_ns - interval_ns))
        if syncs := totals.syncs - before.syncs:
            self._sync_ns.add(now_ns, (totals.sync_ns - before.sync_ns) // syncs)
        waited_ns = max(0, totals.cpu_wait_ns - before.cpu_wait_ns)
        self._cpu_wait_percent.add(now_ns, min(100, 100 * waited_ns // elapsed_ns))
        # Any of the waiting may have happened inside the service, which is not to blame for it.
        service_ns = totals.service_ns - before.service_ns - waited_ns
        charged_ns = totals.charged_ns - before.charged_ns
        if charged_ns and service_ns >= max(_SERVICE_MIN_NS, _UNDERCHARGED * charged_ns):
            self._times_charge.add(now_ns, service_ns // charged_ns)
            self._slow_operation = longest_operation
        for peer, round_trip_ns in round_trips_ns.items():
            self._round_trips_ns[peer].add(now_ns, round_trip_ns)
        self._sample_throttling(throttled_ns, now_ns, elapsed_ns)

    def _sample_throttling(self, totals_ns: Mapping[Tenant, int], now_ns: int, elapsed_ns: int) -> None:
        medians = {}
        for tenant, total_ns in totals_ns.items():
            if total_ns:
                added_ns = max(0, total_ns - self._throttled_ns.get(tenant, 0))  # reconnecting resets the total
                medians[tenant] = self._throttled_percent.get(tenant) or _RecentMedian()
                medians[tenant].add(now_ns, min(100, 100 * added_ns // elapsed_ns))
        self._throttled_ns = totals_ns
        self._throttled_percent = medians

    def round_trip_ms(self, peer: ReplicaId, now_ns: int) -> int:
        return self._round_trips_ns[peer].at(now_ns) // MS

    def delays(self, now_ns: int) -> Delays:
        times_charge = self._times_charge.at(now_ns)
        throttled = Counter({tenant: median.at(now_ns) for tenant, median in self._throttled_percent.items()})
        return Delays(
            sync_ms=self._sync_ns.at(now_ns) // MS,
            cpu_wait_percent=self._cpu_wait_percent.at(now_ns),
            loop_lag_ms=self._late_ns.at(now_ns) // MS,
            slow_operation=SlowOperation(self._slow_operation, times_charge) if times_charge else None,
            throttled_percent={tenant: percent for tenant, percent in throttled.most_common(THROTTLED_MAX) if percent},
        )
