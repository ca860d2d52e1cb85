"""Names the causes of a slow cluster that the replicas can measure: disks, CPUs, links, the service, and throttling.

A faulty replica can blame only its own machine.  A link is named only if both ends agree, and the service only if
f + 1 replicas do.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import Final

from bft.common.config.status import ReportedStatus
from bft.ops.status.finding import Finding, Kind, quoted
from bft.protocol.quorum import Quorums

_SLOW_SYNC_MS: Final = 100  # a spinning disk takes about 10 ms; BftSlowDisk in alerts.yml has the same limit
_SLOW_ROUND_TRIP_MS: Final = 200
_STARVED_PERCENT: Final = 60
_THROTTLED_PERCENT: Final = 20
_LOOP_LAG_MS: Final = 250
_ALL_PATIENCE_PERCENT: Final = 100
_OR_WAIT_LONGER: Final = "or raise the timeouts with `bft settings set` to avoid view changes"


def causes_of_slowness(statuses: Sequence[ReportedStatus], quorums: Quorums) -> list[Finding]:
    """Return a finding for each measured cause."""
    return [*_disks(statuses), *_cpus(statuses), *_links(statuses), *_service(statuses, quorums)]


def slow_primary_notes(statuses: Sequence[ReportedStatus], primary: int | None, quorums: Quorums) -> list[str]:
    """Return a note if f + 1 backups have lost so much time under the primary that they want to replace it."""
    reports = [status.turn_around for status in statuses if status.turn_around and status.primary == primary]
    slow = [each for each in reports if each.lost_percent >= _ALL_PATIENCE_PERCENT]
    if len(slow) < quorums.weak:
        return []
    mean_ms = quorums.vouched([each.mean_us for each in reports]) // 1000
    tolerated_ms = quorums.vouched([each.tolerated_us for each in reports]) // 1000
    note = (
        f"requests wait {mean_ms} ms under the primary, replica {primary}, and the backups tolerate {tolerated_ms} ms; "
        "they will replace it within seconds"
    )
    return [note]


def throttling_notes(statuses: Sequence[ReportedStatus], primary: int | None, quorums: Quorums) -> list[str]:
    """Return a note for each tenant that f + 1 replicas or the primary throttle for a noticeable share of the time.

    Clients send their writes to the primary, so often no backup can confirm its report.  The note then names it as the
    source.  A faulty primary can only claim a delay that it could also cause.
    """
    shares: defaultdict[str, dict[int, int]] = defaultdict(dict)  # by tenant and replica
    for status in statuses:
        for tenant, percent in status.delays.throttled_percent.items():
            if percent >= _THROTTLED_PERCENT:
                shares[tenant][status.id] = min(100, percent)
    notes = []
    for tenant, percents in sorted(shares.items()):
        if len(percents) >= quorums.weak:
            source = "the replicas report"
            percent = quorums.vouched(percents.values())
        elif primary in percents:
            source = f"the primary, replica {primary}, reports"
            percent = percents[primary]
        else:
            continue
        notes.append(
            f"{source} that the tenant {tenant} is throttled {percent}% of the time because a lighter tenant is "
            "active; if their programs trust each other, let them use the same identity"
        )
    return notes


def _disks(statuses: Sequence[ReportedStatus]) -> Iterator[Finding]:
    for status in statuses:
        # A replica without a CPU notices the end of a sync late, too.
        if status.delays.sync_ms - status.delays.loop_lag_ms >= _SLOW_SYNC_MS:
            text = f"replica {status.id} has a slow disk: a sync takes {status.delays.sync_ms} ms"
            yield Finding(Kind.SLOW_DISK, status.id, text, f"give it a faster disk of its own, {_OR_WAIT_LONGER}")


def _cpus(statuses: Sequence[ReportedStatus]) -> Iterator[Finding]:
    for status in statuses:
        delays = status.delays
        if delays.cpu_wait_percent >= _STARVED_PERCENT:
            text = f"replica {status.id} is starved of CPU: it waits for one {delays.cpu_wait_percent}% of the time"
        elif delays.loop_lag_ms >= _LOOP_LAG_MS and delays.slow_operation is None:
            text = f"replica {status.id} is paused or short of CPU time: its timers fire {delays.loop_lag_ms} ms late"
        else:
            continue
        yield Finding(Kind.STARVED_CPU, status.id, text, "give it a core of its own, without a CPU limit")


def _links(statuses: Sequence[ReportedStatus]) -> Iterator[Finding]:
    round_trips_ms = {(status.id, peer.id): peer.round_trip_ms for status in statuses for peer in status.peers}
    for one, other in combinations(filter(_reads_promptly, statuses), 2):
        round_trip_ms = min(round_trips_ms.get((one.id, other.id), 0), round_trips_ms.get((other.id, one.id), 0))
        unread_ms = 2 * (one.delays.loop_lag_ms + other.delays.loop_lag_ms)
        if round_trip_ms - unread_ms >= _SLOW_ROUND_TRIP_MS:
            text = f"the link between replicas {one.id} and {other.id} is slow: a round trip takes {round_trip_ms} ms"
            yield Finding(Kind.SLOW_LINK, None, text, f"check the network for congestion and loss, {_OR_WAIT_LONGER}")


def _reads_promptly(status: ReportedStatus) -> bool:
    """Check that a long round trip would be the network's fault, and not that of a probe lying unread."""
    delays = status.delays
    return delays.sync_ms < _SLOW_SYNC_MS and delays.cpu_wait_percent < _STARVED_PERCENT and not delays.slow_operation


def _service(statuses: Sequence[ReportedStatus], quorums: Quorums) -> Iterator[Finding]:
    reports = [status.delays.slow_operation for status in statuses if status.delays.slow_operation]
    if len(reports) < quorums.weak:
        return
    times = quorums.vouched([report.times_charge for report in reports])
    text = f"the service is slow: its operations take {times} times as long as they are charged for"
    name, count = Counter([report.name for report in reports]).most_common(1)[0]
    if name and count >= quorums.weak:
        text += f", above all {quoted(name)}"
    yield Finding(Kind.SLOW_SERVICE, None, text, "make them faster, or split their work among several calls")
