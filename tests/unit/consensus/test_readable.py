"""When a replica may serve reads. Its answers never go back in time, even after a crash."""

import pytest

from bft.consensus import effects
from bft.consensus.events import Start
from bft.protocol.messages import GENESIS, CertifiedBatch, CheckpointCertificate, ReplyStable, StableCheckpoint
from tests.helpers.consensus.stage import Stage


def test_a_fully_recovered_replica_serves_reads():
    stage = Stage(n=4, me=1)
    stage.commit_batch(1)
    assert stage.replica.readable
    stage.restart()
    assert stage.replica.last_executed == 1
    assert stage.replica.readable


def test_a_replica_that_lost_progress_in_a_crash_serves_no_reads():
    """The body of an executed batch is missing from the WAL, as happens after following the cluster without voting."""
    stage = Stage(n=4, me=1)
    stage.commit_batch(1)
    second = stage.batch(2)
    commits = tuple(stage.commit(replica, seq=2, digest=second.digest) for replica in (0, 2, 3))
    stage.effects.append(effects.Persist(effects.Committed(commits)))
    stage.restart()
    assert stage.replica.last_executed == 1
    assert not stage.replica.readable


def test_a_replica_restarted_during_a_state_transfer_serves_no_reads():
    stage = Stage(n=4, me=1)
    stable = CheckpointCertificate(tuple(stage.checkpoint(r, seq=8, root=bytes(32)) for r in (0, 2, 3)))
    stage.receive(0, StableCheckpoint(stable))
    stage.restart()
    assert stage.replica.last_executed < 8
    assert not stage.replica.readable


def test_a_recovering_replica_serves_no_reads():
    stage = Stage(n=4, me=1)
    stage.replica = stage._new_replica()
    stage.step(Start(nonce=7, amnesiac=True))
    assert not stage.replica.readable


def test_a_replica_serves_no_reads_while_repairing_its_state():
    stage = Stage(n=4, me=1)
    for seq in range(1, 5):
        stage.commit_batch(seq)
    assert stage.replica.readable
    certified = CheckpointCertificate(tuple(stage.checkpoint(r, seq=4, root=bytes(32)) for r in (0, 2, 3)))
    stage.receive(0, StableCheckpoint(certified))
    assert stage.replica.repairing
    assert not stage.replica.knows_admitted
    assert not stage.replica.readable


def test_reads_wait_until_a_lagging_replica_reaches_the_stable_checkpoint():
    """The replica has forgotten what it prepared below the checkpoint, so a read could miss a completed write."""
    stage = Stage(n=4, me=1)
    batch = stage.batch(1)
    stage.receive(0, stage.proposal(seq=1, batch=batch))
    for replica in (2, 3):
        stage.receive(replica, stage.prepare(replica, seq=1, digest=batch.digest))
    assert (stage.replica.last_executed, stage.replica.last_prepared) == (0, 1)
    stable = CheckpointCertificate(tuple(stage.checkpoint(r, seq=4, root=bytes(32)) for r in (0, 2, 3)))
    stage.receive(0, StableCheckpoint(stable))
    assert (stage.replica.last_executed, stage.replica.last_prepared) == (0, 4)


def test_a_batch_that_was_prepared_in_an_earlier_view_still_delays_a_read():
    """Other replicas may have executed the batch, and a client may have the result."""
    stage = Stage(n=4, me=3)
    batch = stage.batch(1)
    stage.receive(0, stage.proposal(seq=1, batch=batch))
    stage.receive(2, stage.prepare(2, seq=1, digest=batch.digest))
    for view in (1, 2):
        for replica in (0, 1):
            stage.receive(replica, stage.view_change(replica, view=view))
        assert (stage.replica.view, stage.replica.last_prepared) == (view, 1)
    stage.restart()
    assert stage.replica.last_prepared == 1
    certificate = stage.prepared(view=0, seq=1, digest=batch.digest)
    stage.receive(2, stage.new_view(2, [stage.view_change(r, view=2, prepared=(certificate,)) for r in (0, 1, 2)]))
    assert (stage.replica.last_executed, stage.replica.last_prepared) == (0, 1)


@pytest.mark.parametrize("record", ["fetched batch", "own checkpoint"])
def test_a_restarted_replica_serves_no_reads_while_behind_its_own_wal_records(record):
    stage = Stage(n=4, me=1)
    batch = stage.batch(4)
    commits = tuple(stage.commit(replica, seq=4, digest=batch.digest) for replica in (0, 2, 3))
    records: dict[str, effects.Record] = {
        "fetched batch": effects.Fetched(CertifiedBatch(batch, commits)),
        "own checkpoint": effects.CheckpointTaken(stage.checkpoint(1, seq=4, root=bytes(32))),
    }
    stage.effects.append(effects.Persist(records[record]))
    stage.restart()
    assert not stage.replica.readable


def test_a_replica_restarted_with_its_disk_can_admit_clients_without_any_peer():
    """Otherwise it would be impossible to take a backup from the last surviving replica."""
    stage = Stage(n=4, me=1)
    stage.replica = stage._new_replica()
    stage.step(Start(nonce=7, amnesiac=False))
    assert stage.replica.recovery_state
    assert stage.replica.knows_admitted


def test_an_amnesiac_cannot_admit_clients_until_it_has_caught_up():
    stage = Stage(n=4, me=1)
    stage.replica = stage._new_replica()
    stage.step(Start(nonce=7, amnesiac=True))
    assert not stage.replica.knows_admitted
    for peer in (0, 2, 3):
        stage.receive(peer, ReplyStable(7, 0, GENESIS, (), ()))
    assert stage.replica._amnesia.until > 0
    assert not stage.replica.knows_admitted
