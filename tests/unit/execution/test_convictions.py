"""Proofs of guilt in batches become part of the replicated state."""

import pytest

from bft.consensus.effects import Accepted, AcceptedAgain, Convicted, EvidenceFound, Executed, Persist
from bft.consensus.events import ClientRequest
from bft.consensus.replica import Replica
from bft.execution.convictions import Convictions
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.kv import KeyValue
from bft.protocol.messages import (
    EVIDENCE_IN_BATCH_MAX,
    GENESIS,
    NULL_DIGEST,
    Batch,
    Bodies,
    Evidence,
    PreparedCertificate,
    Proposal,
)
from bft.sim.signatures.symbolic import SymbolicMemberKeys
from tests.helpers.consensus.stage import TENANT, Stage, rejections, sent


@pytest.fixture
def backup() -> Stage:
    return Stage(n=4, me=1)


def proof(stage: Stage, accused: int = 3, seq: int = 7) -> Evidence:
    first, second = (stage.commit(accused, seq=seq, digest=digest) for digest in (b"a" * 32, b"b" * 32))
    return Evidence(first, second)


def test_executing_evidence_records_a_conviction_in_the_replicated_state(backup: Stage) -> None:
    before = backup.replica.state_root
    happened = backup.order(1, evidence=(proof(backup),))
    assert [(e.accused, e.seq) for e in happened if isinstance(e, Convicted)] == [(3, 1)]
    assert backup.replica.convictions == {3: 1}
    other = Stage(n=4, me=1)
    other.order(1, other.request(1))
    assert before != backup.replica.state_root != other.replica.state_root


def test_a_replica_learns_of_evidence_from_a_proposed_batch(backup: Stage) -> None:
    happened = backup.receive(0, backup.proposal(seq=1, batch=Batch(backup.now.wall_ns, (), (proof(backup),))))
    assert [e.evidence.accused for e in happened if isinstance(e, EvidenceFound)] == [3]


def test_the_batch_digest_covers_the_evidence(backup: Stage) -> None:
    one, other = Batch(1, (), (proof(backup),)), Batch(1, (), (proof(backup, seq=8),))
    assert len({one.digest, other.digest, Batch(1, ()).digest}) == 3
    stripped = Proposal(backup.header(view=0, seq=1, digest=one.digest), other)
    assert rejections(backup.receive(0, stripped)) == ["digest does not match"]


def test_a_batch_with_too_much_evidence_is_rejected(backup: Stage) -> None:
    proofs = tuple(proof(backup, accused) for accused in (2, 3))
    assert len(proofs) > EVIDENCE_IN_BATCH_MAX
    assert rejections(backup.receive(0, backup.proposal(seq=1, batch=Batch(backup.now.wall_ns, (), proofs)))) == [
        "batch not acceptable"
    ]


def test_a_second_proof_against_a_replica_changes_nothing() -> None:
    stage, application, convictions = Stage(n=4, me=1), ReplicatedState(KeyValue()), Convictions()
    assert convictions.record(proof(stage), seq=5, records=application.records)
    root = application.root()
    assert not convictions.record(proof(stage, seq=9), seq=6, records=application.records)
    assert (application.root(), list(convictions.items())) == (root, [(3, 5)])


def test_convictions_are_reloaded_from_the_replicated_state() -> None:
    stage, application, learnt = Stage(n=4, me=1), ReplicatedState(KeyValue()), Convictions()
    Convictions().record(proof(stage), seq=5, records=application.records)
    learnt.load(application.records)
    assert list(learnt.items()) == [(3, 5)]


@pytest.mark.parametrize(
    ("previous", "expected"),
    [
        ((0, 1, 2, 3, 4), {1: 11, 4: 14}),
        ((0, None, 2, 3, 4), {4: 14}),
        ((0, 4, 2, 3), {1: 14}),
        ((0, 1, 4, 3), {1: 11, 2: 14}),
    ],
    ids=["all stay", "replaced", "in a convicted replica's place", "in another place"],
)
def test_a_conviction_follows_its_replica_when_replicas_are_renumbered(previous, expected) -> None:
    stage, records, convictions, loaded = (
        Stage(n=5, me=0),
        ReplicatedState(KeyValue()).records,
        Convictions(),
        Convictions(),
    )
    for accused in (1, 4):
        convictions.record(proof(stage, accused), seq=10 + accused, records=records)
    convictions.renumber(previous, records)
    loaded.load(records)
    assert dict(convictions) == dict(loaded) == expected


def test_a_replica_that_starts_from_a_snapshot_knows_who_is_convicted() -> None:
    stage, application = Stage(n=4, me=1), ReplicatedState(KeyValue())
    Convictions().record(proof(stage), seq=5, records=application.records)
    restarted = Replica(
        id=1,
        parameters=stage.parameters,
        signer=stage.signers[1],
        executor=BatchExecutor(stage.parameters, SymbolicMemberKeys(), state := application),
        state=state,
    )
    restarted.recover([], GENESIS)
    assert restarted.convictions == {3: 5}


def test_a_primary_proposes_evidence_immediately_and_only_once() -> None:
    primary = Stage(n=4, me=0, is_first_batch_alone=False)
    (alone,) = sent(primary.receive(2, proof(primary)), Proposal)
    assert [e.accused for e in alone.batch.evidence] == [3]
    (following,) = sent(primary.step(ClientRequest(primary.request(1), TENANT)), Proposal)
    assert (len(following.batch.requests), following.batch.evidence) == (1, ())


def test_evidence_carried_into_a_new_view_is_not_proposed_twice(backup: Stage) -> None:
    """A new primary does not propose evidence that has already been proposed."""
    batch = Batch(backup.now.wall_ns, (), (proof(backup),))
    backup.receive(0, backup.proposal(seq=1, batch=batch))
    prepared = (backup.prepared(view=0, seq=1, digest=batch.digest),)
    happened = []
    for replica in (2, 3):
        happened += backup.receive(replica, backup.view_change(replica, view=1, prepared=prepared))
    assert [h.header.message.digest for h in sent(happened, Proposal)] == []
    for replica in (2, 3):
        happened += backup.receive(replica, backup.commit(replica, view=1, seq=1, digest=batch.digest))
    happened += backup.receive(2, backup.prepare(2, view=1, seq=1, digest=batch.digest))
    happened += backup.receive(3, backup.prepare(3, view=1, seq=1, digest=batch.digest))
    assert [e.batch.digest for e in happened if isinstance(e, Executed)] == [batch.digest]
    assert backup.replica.convictions == {3: 1}
    assert NULL_DIGEST not in [p.batch.digest for p in sent(happened, Proposal)]


def test_a_genuine_and_a_forged_view_change_are_not_evidence_of_equivocation(backup: Stage) -> None:
    """The backups would reject any batch containing such evidence, so a primary that proposed it would be stuck."""
    true = backup.prepared(view=0, seq=1, digest=b"d" * 32)
    forged = PreparedCertificate(true.header, (true.prepares[0],) * len(true.prepares))
    backup.receive(3, backup.view_change(3, view=2, prepared=(true,)))
    happened = backup.receive(3, backup.view_change(3, view=2, prepared=(forged,)))
    assert not [effect for effect in happened if isinstance(effect, EvidenceFound)]
    assert backup.replica.evidence == []


def test_a_restarted_primary_proposes_no_evidence_while_a_reproposed_batch_is_missing() -> None:
    """The missing batch may contain the same evidence, and backups that executed it would reject a duplicate."""
    stage = Stage(n=4, me=1, is_first_batch_alone=False)
    batch = stage.batch()
    stage.receive(0, stage.proposal(seq=1, batch=batch))
    certificate = stage.prepared(view=0, seq=1, digest=batch.digest)
    for replica in (2, 3):
        stage.receive(replica, stage.view_change(replica, view=1, prepared=(certificate,)))
    assert stage.replica.active
    accepted = Accepted | AcceptedAgain
    stage.effects = [e for e in stage.effects if not (isinstance(e, Persist) and isinstance(e.record, accepted))]
    stage.restart()
    assert stage.replica.active
    assert not sent(stage.receive(2, proof(stage)), Proposal)
    (proposal,) = sent(stage.receive(2, Bodies((batch,))), Proposal)
    assert [evidence.accused for evidence in proposal.batch.evidence] == [3]
