"""The causes of a slow cluster, from the replicas' measurements to the findings."""

from typing import Any

import pytest
from msgspec import to_builtins

from bft.ops.status.finding import Kind
from bft.ops.status.health import judge
from bft.ops.status.observation import Observation, answers
from bft.ops.status.slowness import causes_of_slowness, slow_primary_notes, throttling_notes
from bft.protocol.parameters import MS, SECOND
from bft.protocol.quorum import Quorums
from bft.replica.monitoring.delays import DelayMeter, Totals
from tests.helpers.status.reports import PARAMETERS, up

HEALTHY = Totals(SECOND, syncs=100, sync_ns=500 * MS, service_ns=400 * MS, charged_ns=200 * MS)
SLOW_DISK = Totals(SECOND, syncs=1, sync_ns=SECOND)
STARVED = Totals(SECOND, cpu_wait_ns=900 * MS, service_ns=900 * MS, charged_ns=10 * MS)
PAUSED = Totals(2 * SECOND)
SLOW_SERVICE = Totals(2 * SECOND, service_ns=2 * SECOND, charged_ns=MS)


def after(replica: int, *steps: Totals, round_trip_ms: int = 1, idle_ns: int = 0, **status: Any) -> Observation:
    """A replica that was healthy for a while, and whose totals then grew by one of the `steps` in each second."""
    meter = DelayMeter()
    totals = Totals(0)
    round_trips_ns = {peer: round_trip_ms * MS for peer in range(4) if peer != replica}
    for step in (*[HEALTHY] * 10, *steps):
        totals = Totals(*map(sum, zip(totals, step, strict=True)))
        meter.sample(
            totals, interval_ns=SECOND, longest_operation="settle", round_trips_ns=round_trips_ns, throttled_ns={}
        )
    now_ns = totals.now_ns + idle_ns
    peers = [
        {"id": peer, "connected": True, "error": "", "round_trip_ms": meter.round_trip_ms(peer, now_ns)}
        for peer in round_trips_ns
    ]
    return up(replica, delays=to_builtins(meter.delays(now_ns)), peers=peers, **status)


def causes(*observations: Observation) -> set[tuple[Kind, int | None]]:
    return {(each.kind, each.replica) for each in causes_of_slowness(answers(observations), Quorums.of(4))}


@pytest.mark.parametrize(
    ("step", "kind"),
    [
        (SLOW_DISK, Kind.SLOW_DISK),
        (STARVED, Kind.STARVED_CPU),
        (PAUSED, Kind.STARVED_CPU),
        (SLOW_SERVICE, Kind.SLOW_SERVICE),
        (HEALTHY, Kind.SLOW_LINK),
    ],
)
def test_only_the_real_cause_of_long_round_trips_is_reported(step, kind):
    found = causes(*[after(replica, *[step] * 4, round_trip_ms=900) for replica in range(4)])
    assert {each for each, _ in found} == {kind}


@pytest.mark.parametrize("step", [SLOW_DISK, STARVED, PAUSED, SLOW_SERVICE])
def test_a_single_hiccup_is_not_reported(step):
    assert not causes(*[after(replica, step) for replica in range(4)])


def test_a_slow_disk_is_forgotten_after_an_idle_minute():
    assert not causes(after(0, *[SLOW_DISK] * 7, idle_ns=60 * SECOND))


@pytest.mark.parametrize("step", [HEALTHY, SLOW_SERVICE])
def test_one_replica_can_blame_neither_a_link_nor_the_service(step):
    assert not causes(after(0), after(1), after(2), after(3, *[step] * 7, round_trip_ms=9000))


@pytest.mark.parametrize(("slow", "is_advised"), [(1, True), (2, False)])
def test_no_restart_is_advised_if_every_quorum_has_a_slow_disk(slow, is_advised):
    steps = [SLOW_DISK] * slow + [HEALTHY] * (4 - slow)
    verdict = judge([after(i, *[step] * 7, waits_ms={"alice": 5000}) for i, step in enumerate(steps)], PARAMETERS)
    assert verdict.found(Kind.SLOW_DISK, 0)
    assert verdict.found(Kind.SLOW_TENANT_OR_PRIMARY) == is_advised


def notes_for(*means_ms: int) -> list[str]:
    reports = [{"mean_us": 1000 * each, "tolerated_us": 8000, "lost_percent": 100 * (each > 8)} for each in means_ms]
    backups = [up(replica, turn_around=report) for replica, report in enumerate(reports, 1)]
    return slow_primary_notes(answers(backups), 0, Quorums.of(4))


def test_a_slow_primary_is_named_with_a_figure_that_no_liar_can_inflate():
    [note] = notes_for(70, 1, 9000)
    assert "70 ms under the primary, replica 0, and the backups tolerate 8 ms" in note


def test_one_backup_cannot_blame_the_primary():
    assert not notes_for(1, 1, 9000)


def throttling(replica: int, *percents: int, tenants: tuple[str, ...] = ("north/",)) -> Observation:
    """A replica that throttled the tenants for one of the `percents` of each second."""
    meter = DelayMeter()
    for second in range(len(percents) + 1):
        totals_ns = dict.fromkeys(tenants, sum(percents[:second]) * SECOND // 100)
        meter.sample(
            Totals(second * SECOND), interval_ns=SECOND, longest_operation="", round_trips_ns={}, throttled_ns=totals_ns
        )
    return up(replica, delays=to_builtins(meter.delays(len(percents) * SECOND)))


def throttled(*observations: Observation) -> list[str]:
    return throttling_notes(answers(observations), 0, Quorums.of(4))


def test_throttling_that_only_the_primary_reports_is_attributed_to_it():
    [note] = throttled(throttling(0, 60, 60, 60), up(1), up(2))
    assert "the primary, replica 0, reports that the tenant north/ is throttled 60% of the time" in note


def test_one_backup_can_neither_invent_nor_inflate_throttling():
    liar = throttling(3, 99, 99, 99)
    assert not throttled(up(0), up(1), liar)
    [note] = throttled(up(0), throttling(1, 60, 60, 60), liar)
    assert "throttled 60%" in note


@pytest.mark.parametrize("percents", [[90] * 60 + [0] * 4, [0, 0, 0, 100], [5] * 7], ids=["past", "brief", "slight"])
def test_past_brief_or_slight_throttling_is_not_reported(percents):
    assert not throttled(*[throttling(replica, *percents) for replica in range(4)])


def test_the_status_stays_readable_however_many_tenants_are_throttled():
    assert throttled(throttling(0, 60, 60, 60, tenants=tuple(map(str, range(100)))))
