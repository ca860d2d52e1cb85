"""Limits on work in flight: the batches that a backup votes for, and the bytes that a primary proposes."""

from typing import Any

import pytest

from bft.consensus.events import ClientRequest, Received
from bft.protocol.messages import Batch, Prepare, Proposal
from bft.protocol.parameters import SECOND
from tests.helpers.consensus.stage import TENANT, Stage, executed, sent
from tests.unit.consensus.tenants import TENANT_COUNT, ask, commit, proposed, request_of, with_tenants

DEPTH = 4


@pytest.fixture
def backup() -> Stage:
    """Replica 3 with six proposals, none of which has committed."""
    stage = Stage(n=4, me=3, checkpoint_interval=8, pipeline_depth=DEPTH, is_first_batch_alone=False)
    for seq in range(1, 7):
        stage.receive(0, stage.proposal(seq=seq, batch=stage.batch(seq)))
    return stage


def votes(happened: list[Any]) -> list[int]:
    return [prepare.seq for prepare in sent(happened, Prepare)]


def commit_at_peers(backup: Stage, seq: int) -> list[Any]:
    digest = backup.batch(seq).digest
    return [e for peer in (0, 1, 2) for e in backup.receive(peer, backup.commit(peer, seq=seq, digest=digest))]


def test_a_backup_votes_for_unexecuted_batches_only_up_to_the_pipeline_depth(backup: Stage) -> None:
    """Otherwise a faulty primary could leave a whole window of expensive batches for the next view to execute."""
    backup.wait(SECOND)
    assert set(votes(backup.effects)) == {1, 2, 3, 4}


def test_each_executed_batch_releases_one_withheld_prepare(backup: Stage) -> None:
    assert [votes(commit_at_peers(backup, seq)) for seq in (1, 2, 3)] == [[5], [6], []]


def test_a_backup_executes_committed_batches_in_order_even_without_voting_for_them(backup: Stage) -> None:
    happened = [effect for seq in range(6, 0, -1) for effect in commit_at_peers(backup, seq)]
    assert (executed(happened), votes(happened)) == ([1, 2, 3, 4, 5, 6], [])


def test_a_batch_is_executed_immediately_when_a_withheld_prepare_completes_its_quorum(backup: Stage) -> None:
    digest = backup.batch(5).digest
    backup.receive(2, backup.prepare(2, seq=5, digest=digest))
    for peer in (0, 2):
        backup.receive(peer, backup.commit(peer, seq=5, digest=digest))
    happened = [effect for seq in (4, 3, 2, 1) for effect in commit_at_peers(backup, seq)]
    assert executed(happened) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_proposal_is_binding_even_while_its_prepare_is_withheld(backup: Stage, restarts: bool) -> None:
    if restarts:
        backup.restart()
    backup.receive(0, backup.proposal(seq=5, batch=backup.batch(50)))
    assert [evidence.accused for evidence in backup.replica.evidence] == [0]


def test_reproposed_batches_are_exempt_from_the_pipeline_limit(backup: Stage) -> None:
    """A correct replica has prepared these batches, and the new view cannot make progress without them."""
    prepared = tuple(backup.prepared(view=0, seq=seq, digest=backup.batch(seq).digest) for seq in range(1, 7))
    changes = [backup.view_change(replica, view=1, prepared=prepared) for replica in (0, 1, 2)]
    assert votes(backup.receive(1, backup.new_view(1, changes))) == [1, 2, 3, 4, 5, 6]


def fetching(n: int) -> Stage:
    """Return replica 1, which knows that checkpoint 8 is stable but has executed nothing."""
    laggard = Stage(n=n, me=1, checkpoint_interval=8)
    for peer in (0, *range(2, n)):
        laggard.receive(peer, laggard.checkpoint(peer, seq=8, root=bytes(32)))
    return laggard


@pytest.mark.parametrize(("n", "backups"), [(4, [2]), (7, [2, 3])])
def test_during_state_transfer_a_backup_votes_only_after_f_plus_1_others(n: int, backups: list[int]) -> None:
    """The backup can check neither the pipeline limit nor the time, but the cluster may need its vote."""
    laggard = fetching(n)
    batch = laggard.batch()
    laggard.receive(0, laggard.proposal(seq=9, batch=batch))
    for peer in backups:
        assert votes(laggard.effects) == []
        vote = laggard.prepare(peer, seq=9, digest=batch.digest)
        laggard.effects += laggard.replica.absorb(Received(peer, vote), laggard.now)
        laggard.effects += laggard.replica.settle(laggard.now)
    assert votes(laggard.effects) == [9]


def test_during_state_transfer_a_backup_trusts_clock_readings_that_others_voted_for() -> None:
    """After a long outage the agreed clock is far behind the wall clock."""
    laggard = fetching(4)
    batch = Batch(laggard.now.wall_ns, (laggard.request(1),), (), laggard.now.wall_ns - 3600 * SECOND)
    laggard.receive(2, laggard.prepare(2, seq=9, digest=batch.digest))
    assert votes(laggard.receive(0, laggard.proposal(seq=9, batch=batch))) == [9]


def test_a_primary_behind_the_stable_checkpoint_proposes_nothing() -> None:
    """Backups in a state transfer would count its PRE-PREPARE as a vote for the clock reading."""
    primary = Stage(n=4, me=0, checkpoint_interval=2, pipeline_depth=4, is_first_batch_alone=False)
    for peer in (1, 2, 3):
        primary.receive(peer, primary.checkpoint(peer, seq=2, root=bytes(32)))
    assert sent(primary.step(ClientRequest(primary.request(1), TENANT)), Proposal) == []


# --- the primary's bytes in flight


def test_an_idle_primary_proposes_large_requests_one_at_a_time() -> None:
    """On a slow link, a small request then waits behind one large request instead of a whole pipeline."""
    primary = with_tenants(0)
    first, second = request_of(0, 1, size=400_000), request_of(1, 1, size=400_000)
    happened = ask(primary, first, second)
    assert proposed(happened) == [first]
    primary.wait(SECOND)
    assert proposed(commit(primary, happened)) == [second]


@pytest.mark.parametrize(("size", "has_room"), [(4, True), (400_000, False)], ids=["small", "large"])
def test_a_large_batch_in_flight_delays_the_next_proposal(size: int, has_room: bool) -> None:
    primary = with_tenants(0)
    ask(primary, request_of(0, 1, size=size))
    others = [request_of(tenant, 1) for tenant in range(1, TENANT_COUNT)]
    assert bool(proposed(ask(primary, *others))) == has_room


@pytest.mark.parametrize(("idle_ns", "in_flight"), [(0, 2), (SECOND, 1)], ids=["just now", "a while ago"])
def test_recent_high_throughput_allows_more_bytes_in_flight(idle_ns: int, in_flight: int) -> None:
    primary = with_tenants(0)
    primary.wait(SECOND)  # the tenant is now the only active one, so it is not throttled
    for number in range(1, 9):
        commit(primary, ask(primary, request_of(0, number, size=400_000)))
    primary.wait(idle_ns)
    happened = ask(primary, *[request_of(0, number, size=400_000) for number in range(9, 13)])
    assert min(len(proposed(happened)), 2) == in_flight
