"""Scenarios for bugs that other projects have shipped. docs/internals/track-record.md lists their sources.

`tests/campaigns/mutants/track_record.py` defines a mutant for each bug. `make track-record` applies it to a copy of the
code, and checks that the scenario fails.
"""

import pytest

from bft.consensus.effects import Executed
from bft.sim.options import LONG_TERMS
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import scenario
from tests.helpers.consensus.stage import Stage

pytestmark = pytest.mark.sim

SILENT_AFTER_1500_MS = "after(1500ms, silent)"
ALL_CONNECTED = ((0, 1, 2, 3),)  # needed at first, because a replica signs nothing until its peers answer


@pytest.fixture
def only_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """No term ends early, so a view change shows that a timer has expired."""
    monkeypatch.setattr("bft.consensus.liveness.terms._PATIENCE", 1000)


def test_a_view_change_completes_even_if_its_first_messages_are_lost():
    """Only replica 0 can reach the others, so nobody else sees a quorum of VIEW-CHANGEs until the links recover."""
    hub = (500 * MS, ALL_CONNECTED), (4 * SECOND, ((0, 1), (0, 2), (0, 3)))
    run = scenario(rounds=hub, fault_phase_ns=4500 * MS, think_ns=200 * MS, liveness_bound_ns=30 * SECOND)
    assert run.view_changes > 0
    assert run.accepted == 36


def test_a_new_view_begins_at_the_highest_checkpoint_of_all_its_view_changes():
    """Replica 3 left the view while partitioned. Its VIEW-CHANGE is used, but its old checkpoint is not."""
    run = scenario(
        seed=8,
        byzantine=((0, SILENT_AFTER_1500_MS),),
        byzantine_clients=("few_backups:reach=1",),  # gives replica 3 a request to time out on
        rounds=((100 * MS, ALL_CONNECTED), (1400 * MS, ((0, 1, 2), (3,)))),
        fault_phase_ns=3 * SECOND,
        requests=40,
        think_ns=40 * MS,
    )
    assert run.view == 1


@pytest.mark.usefixtures("only_timeouts")
def test_no_request_timer_fires_while_a_view_change_is_under_way():
    """Messages are slow, and the request that caused the view change is still pending."""
    run = scenario(
        byzantine=((0, "silent"),),
        delay_ns=100 * MS,
        request_timeout_ns=2 * SECOND,
        view_change_timeout_ns=5 * SECOND,
        limits=LONG_TERMS,
        liveness_bound_ns=10 * SECOND,  # fail quickly if the timer keeps firing
    )
    assert run.view == 1
    assert run.view_changes == 3  # each correct replica left one view


def test_a_replica_that_missed_everything_catches_up_in_an_idle_cluster():
    """All requests are done before replica 3 can be reached again."""
    away = (100 * MS, ALL_CONNECTED), (5 * SECOND, ((0, 1, 2), (3,)))
    run = scenario(rounds=away, fault_phase_ns=5100 * MS, think_ns=30 * MS, liveness_bound_ns=30 * SECOND)
    assert run.done_ns < 5100 * MS
    assert run.accepted == 36


@pytest.mark.usefixtures("only_timeouts")
def test_backups_suspect_a_primary_that_never_proposes_a_request():
    """The primary sends no PRE-PREPARE, so the timer has to start when the request is received."""
    run = scenario(byzantine=((0, "silent"),))
    assert run.view == 1


def test_executing_a_later_request_first_does_not_censor_an_earlier_one():
    """Six requests are in flight and arrive in any order. None may be dropped as outdated."""
    run = scenario(reorder=0.6, delay_ns=40 * MS, in_flight=6, requests=30, think_ns=20 * MS, batch_requests_max=1)
    assert run.accepted == 90


def test_a_lagging_replica_does_not_trust_forged_certificates_from_one_peer():
    """A peer replies with forged certificates for the next sequence numbers."""
    run = scenario(
        byzantine=((2, "forged_certificates"),),
        rounds=((3 * SECOND, ((0, 1, 2), (3,))),),
        fault_phase_ns=3 * SECOND,
        checkpoint_interval=2,
        window=4,
        requests=30,
        think_ns=60 * MS,
    )
    assert run.accepted == 90


def test_a_paused_replica_catches_up_after_resuming():
    """The replica is unreachable for four seconds. Its peers drop the missed batches, so it needs a state transfer."""
    run = scenario(
        pauses=2,
        rounds=((500 * MS, ALL_CONNECTED), (4 * SECOND, ((0, 1, 2), (3,)))),
        checkpoint_interval=2,
        window=4,
        batch_requests_max=1,
        requests=80,
        think_ns=40 * MS,
    )
    assert run.transfers > 0


def test_a_proposal_repeated_under_the_next_sequence_number_does_not_break_agreement():
    """One replica receives batch 1 again at sequence number 2, where its peers commit a different batch."""
    stage = Stage(n=4, me=3)
    first, second = stage.batch(1), stage.batch(2)
    for seq in (1, 2):
        stage.receive(0, stage.proposal(seq=seq, batch=first))
    for seq, batch in ((1, first), (2, second)):
        for replica in (0, 1, 2):
            stage.receive(replica, stage.commit(replica, seq=seq, digest=batch.digest))
    assert [effect.seq for effect in stage.effects if isinstance(effect, Executed)] == [1]


@pytest.mark.usefixtures("only_timeouts")
def test_the_new_view_keeps_a_batch_that_only_one_replica_committed():
    """The primary reaches only two of the three backups, and then goes silent."""
    run = scenario(
        seed=1,
        byzantine=((0, "drop_to + after(1500ms, silent)"),),
        rounds=((1500 * MS, ((0, 1, 2), (1, 2, 3))),),
        fault_phase_ns=2 * SECOND,
        requests=30,
        think_ns=40 * MS,
    )
    assert run.accepted == 90


@pytest.mark.usefixtures("only_timeouts")
@pytest.mark.parametrize("seed", range(4))  # it takes a replica that hears another's VIEW-CHANGE before it times out
def test_one_faulty_replica_cannot_make_view_numbers_run_away(seed):
    """One replica votes for higher and higher views while the primary is unreachable."""
    run = scenario(
        seed=seed,
        byzantine=((3, "view_change_spam:jump=1000"),),
        rounds=((100 * MS, ALL_CONNECTED), (3 * SECOND, ((1, 2, 3), (0,)))),
        fault_phase_ns=3 * SECOND,
        delay_ns=20 * MS,
        think_ns=40 * MS,
    )
    assert run.view < 10


@pytest.mark.usefixtures("only_timeouts")
def test_a_proposal_that_arrives_before_the_checkpoint_votes_is_kept():
    """The primary's window moves first, so backups must buffer its proposals to avoid needless view changes."""
    run = scenario(
        seed=1,
        checkpoint_interval=2,
        window=4,
        pipeline_depth=4,
        batch_requests_max=1,
        requests=40,
        in_flight=6,
        think_ns=2 * MS,
        delay_ns=5 * MS,
        sync_ns=100_000,
        request_timeout_ns=150 * MS,
        limits=LONG_TERMS,
        fault_phase_ns=SECOND,
    )
    assert run.view_changes == 0
