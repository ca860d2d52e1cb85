"""On a timely network, the delay bound holds and no correct primary is deposed, under any combination of attacks."""

from dataclasses import replace

import pytest

from bft.consensus.effects import ViewChangeCause
from bft.sim.attacks import RequestStream, Sabotage
from bft.sim.options import LONG_TERMS, RunKind, SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.search.campaign import Draw
from bft.sim.simulation import simulate
from bft.sim.violation import Violation
from tests.helpers.seeds import some_of

pytestmark = pytest.mark.sim

QUIET = SimOptions(
    seed=0,
    timely=True,
    clients=2,
    requests=20,
    think_ns=500 * MS,
    session_requests=7,
    request_timeout_ns=2 * SECOND,
    fault_phase_ns=10 * SECOND,
    link_mbit_per_s=1000,
    sync_ns=2 * MS,
    execution_ns_per_byte=14,
    round_events_max=128,
)
BRIEF = replace(QUIET, requests=6, fault_phase_ns=3 * SECOND)


def timely(**settings):
    return simulate(replace(QUIET, **settings))


# --- attacks found by random seeds, and then minimised


def test_the_delay_bound_holds_when_the_primary_pads_batches_with_fake_requests():
    decoys = RequestStream(kind="no session", to="backups", count=64, every_ms=2166)
    plan = Sabotage(relays=(decoys,), pace_percent=45, batch_requests=1, padding=200_000)
    assert timely(seed=23, byzantine=((0, "no_replies"),), sabotage=plan).accepted == 40


@pytest.mark.parametrize("size", [10_000, 200_000])
def test_a_backup_that_relays_fake_requests_causes_no_view_change(size):
    relays = RequestStream(kind="no session", to="primary", count=64, every_ms=100, size=size)
    run = simulate(replace(BRIEF, seed=3, byzantine=((3, "no_replies"),), sabotage=Sabotage(relays=(relays,))))
    assert run.view_changes == 0


def test_an_upgrade_proposal_whose_session_is_evicted_does_not_depose_the_primary():
    registrations = RequestStream(kind="register", to="primary", count=64, every_ms=2216)
    upgrade = RequestStream(kind="upgrade", to="primary", every_ms=2216, offset_ms=5)
    run = timely(seed=6, threshold=2, sync_ns=10 * MS, link_mbit_per_s=100, tenants=((registrations, upgrade),))
    assert run.view_changes == 0


def test_a_tenant_cannot_depose_the_primary_by_filling_its_quota_there():
    long = RequestStream(to="primary", count=64, every_ms=32_000, operations=1024, work=65_536)
    busy = RequestStream(to="primary", count=64, every_ms=5416, work=4 << 20, cheap=1)
    tenants = ((long, replace(long, to="backups", count=1, every_ms=500)), *[(busy,)] * 4)
    assert timely(seed=38, delay_ns=200_000, tenants=tenants, limits=LONG_TERMS).view_changes == 0


@pytest.mark.parametrize("seed", some_of(8, always=2))
def test_the_guarantees_hold_under_random_attacks(seed):
    simulate(SimOptions.draw_timely(seed, 4))


# --- each check can detect a bug


def test_a_request_that_exceeds_the_delay_bound_is_detected():
    with pytest.raises(Violation, match="no result within 9 s"):
        timely(cut_off=((0, 0, 10 * SECOND), (1, 0, 10 * SECOND)))


def test_a_timeout_of_a_correct_primary_is_detected(monkeypatch):
    monkeypatch.setattr("bft.consensus.liveness.terms._PATIENCE", 10)  # otherwise its term would end first
    with pytest.raises(Violation, match="deposed the correct primary of view 0"):
        timely(cut_off=((0, SECOND, 7 * SECOND),))


def test_proposing_a_large_request_without_a_session_is_detected(monkeypatch):
    monkeypatch.setattr("bft.consensus.liveness.pending_requests.SESSIONLESS_MAX", 1 << 30)
    with pytest.raises(Violation, match="bytes without a session"):
        timely(tenants=((RequestStream(kind="no session", size=200_000),),))


def test_a_voluntary_view_change_does_not_count_as_deposing_the_primary():
    run = simulate(replace(BRIEF, byzantine=((3, "no_replies"),), sabotage=Sabotage(claims="amnesiac")))
    assert run.coverage[f"view change: {ViewChangeCause.LOST_DISK}"] > 0


# --- the simulated world


@pytest.mark.parametrize(
    ("stream", "slower"),
    [
        (RequestStream(size=1_600_000), {"link_mbit_per_s": 100}),
        (RequestStream(work=8 << 20), {"execution_ns_per_byte": 14}),
    ],
)
def test_sending_and_executing_take_time(stream, slower):
    tenants = ((replace(stream, every_ms=200),),)
    quick = replace(BRIEF, think_ns=150 * MS, requests=16, execution_ns_per_byte=0, tenants=tenants)
    assert max(simulate(quick).latencies_ns) < 60 * MS < max(simulate(replace(quick, **slower)).latencies_ns)


def test_every_third_seed_of_a_campaign_is_a_timely_run_by_default():
    assert [Draw(()).options(seed, 4).timely for seed in range(6)] == [False, False, True] * 2
    assert all(Draw((), RunKind.TIMELY).options(seed, 4).timely for seed in range(3))


def test_attack_plans_are_printed_as_valid_python_source():
    names = {"SimOptions": SimOptions, "RequestStream": RequestStream, "Sabotage": Sabotage}
    for options in (SimOptions.draw_timely(seed, 4) for seed in range(10)):
        assert eval(options.describe(), names) == options  # noqa: S307 - our own text
