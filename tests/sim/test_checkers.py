"""Each of the simulator's checkers reports a violation when it is shown forbidden behaviour."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from bft.client.protocol.collector import AcceptedOutcome
from bft.common.codec import Replies
from bft.consensus.effects import (
    Accepted,
    BecameStable,
    Committed,
    Diverged,
    EnteredView,
    EvidenceFound,
    Executed,
    Persist,
    Prepared,
    Rejoined,
    Send,
    Stable,
)
from bft.consensus.events import Received, Tick
from bft.consensus.memory import sizes_max
from bft.protocol.messages import (
    GENESIS,
    NULL_DIGEST,
    Authenticated,
    Batch,
    Checkpoint,
    CheckpointCertificate,
    Commit,
    Evidence,
    NewView,
    Outcome,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Proposal,
    QueryStable,
    ReplyStable,
    ReplyStatus,
    Request,
    RequestKind,
    ViewChange,
)
from bft.protocol.parameters import Parameters
from bft.sim.checkers.invariants import Checker
from bft.sim.members import Members
from bft.sim.options import SimOptions
from bft.sim.scheduler import SECOND, Scheduler
from bft.sim.signatures.symbolic import ClientSigner, Registry, SymbolicSigner
from bft.sim.trace import Trace
from bft.sim.violation import Violation

A, B = b"a" * 32, b"b" * 32


class CheckedReplicas:
    """A checker with fake replicas that the test controls."""

    def __init__(self, n=4, **options):
        self.registry = Registry(n)
        self.scheduler = Scheduler(0)
        self.checker = Checker(SimOptions(seed=0, n=n, **options), self.registry, self.scheduler, Trace(), Members())
        self.signers = [SymbolicSigner(self.registry, replica) for replica in range(n)]
        self.hosts = [self._host(replica) for replica in range(n)]

    def _host(self, replica):
        sizes = dict.fromkeys(sizes_max(Parameters(n=4)), 0)
        core = SimpleNamespace(
            last_executed=0,
            view=0,
            active=True,
            transferring=False,
            sizes=sizes,
            state_root=A,
            repairing=False,
            is_over=False,
            stable=SimpleNamespace(seq=0),
        )
        state = SimpleNamespace(
            operations=SimpleNamespace(applied=[]),
            root_at=lambda _: None,
            damaged=False,
            stray_value=b"",
            checkpoint_count=1,
        )
        executor = SimpleNamespace(last_executed=0, is_switching=False)  # governance is checked in test_members.py
        return SimpleNamespace(
            disk=SimpleNamespace(saved_seq=4),
            id=replica,
            correct=True,
            is_unapproved=False,
            lacks_release=False,
            core=core,
            state=state,
            executor=executor,
            incarnation=1,
            is_outdated=False,
            had_wrong_code=False,
        )

    def step(self, replica, *effects, last_executed=0):
        self.hosts[replica].core.last_executed = last_executed
        self.checker.on_step(self.hosts[replica], Tick(), list(effects))
        self.checker.on_durable(self.hosts[replica], [e.record for e in effects if isinstance(e, Persist)])

    def say(self, replica, header):
        """Make the replica persist and send a proposal."""
        self.checker.on_durable(self.hosts[replica], [Accepted(Proposal(header, Batch(1, ())), None)])
        self.checker.on_sent(self.hosts[replica], Proposal(header, Batch(1, ())))

    def hear(self, replica, sender, message, *effects):
        self.checker.on_step(self.hosts[replica], Received(sender, message), list(effects))

    def roll_back(self, replica, kept=frozenset()):
        self.checker.on_crash(self.hosts[replica])
        self.hosts[replica].disk.saved_seq = 0
        self.checker.amnesia.strike(self.hosts[replica], is_aware=False, kept=kept)
        self.checker.on_restart(self.hosts[replica])

    def answer(self, replica, peer):
        answer = ReplyStable(9, 0, GENESIS, (), ())
        self.hear(peer, replica, QueryStable(9, 0, 0), Send(replica, answer))
        self.hear(replica, peer, answer)

    def execute(self, replica, seq, batch, *operations):
        self.hosts[replica].state.operations.applied += [
            (seq, batch.time_ns, b"client", operation) for operation in operations
        ]
        self.step(replica, Executed(seq, 0, batch, len(operations), seen_ns=0), last_executed=seq)

    def lose_result(self, kind, operation):
        """Make the client learn that the replicas have discarded the result of its request."""
        request = Request(b"client", 1, 1, 0, kind, (operation,))
        outcome = Outcome(b"client", 1, 1, A, 0, ReplyStatus.RESULT_DISCARDED, (), "", 0)
        self.checker.on_accepted(request, AcceptedOutcome(outcome, ()))

    def header(self, digest, view=0, seq=1):
        primary = view % len(self.signers)
        return self.signers[primary].sign(PrePrepare(view, seq, digest, primary))

    def prepared(self, digest, voters=(1, 2), view=0):
        header = self.header(digest, view)
        certificate = PreparedCertificate(header, tuple(self.signers[v].sign(Prepare(header, v)) for v in voters))
        return Persist(Prepared(certificate, self.signers[1].sign(Commit(view, 1, digest, 1))))

    def stable(self, root, voters=(0, 1, 2)):
        votes = tuple(self.signers[v].sign(Checkpoint(4, root, v)) for v in voters)
        return Persist(Stable(CheckpointCertificate(votes)))


@pytest.fixture
def world():
    return CheckedReplicas()


def test_executing_different_batches_at_one_sequence_number_is_a_violation(world):
    world.execute(0, 1, Batch(1, ()))
    with pytest.raises(Violation, match="executed"):
        world.execute(1, 1, Batch(2, ()))


def test_skipping_a_sequence_number_is_a_violation(world):
    with pytest.raises(Violation, match="batch 2 directly after batch 0"):
        world.execute(0, 2, Batch(1, ()))


def test_an_operation_executed_at_two_sequence_numbers_is_a_violation(world):
    world.execute(0, 1, Batch(1, ()), b"operation")
    with pytest.raises(Violation, match="executed again"):
        world.execute(0, 2, Batch(2, ()), b"operation")


def test_a_query_whose_result_was_lost_may_execute_once_more(world):
    """Found by `bft sim --seed 0 -n 5`, which reported the SDK's repeat as a violation."""
    world.execute(0, 1, Batch(1, ()), b"read")
    world.lose_result(RequestKind.QUERY, b"read")
    world.execute(0, 2, Batch(2, ()), b"read")
    with pytest.raises(Violation, match="executed again at seq 3"):
        world.execute(0, 3, Batch(3, ()), b"read")


def test_repeating_a_write_whose_result_was_lost_is_a_violation():
    world = CheckedReplicas(limits=(("tenant_reply_bytes_max", 3500),))
    world.execute(0, 1, Batch(1, ()), b"write")
    world.lose_result(RequestKind.APPLICATION, b"write")
    with pytest.raises(Violation, match="executed again"):
        world.execute(0, 2, Batch(2, ()), b"write")


def test_an_operation_executed_twice_in_a_batch_is_a_violation(world):
    with pytest.raises(Violation, match="twice"):
        world.execute(0, 1, Batch(1, ()), b"operation", b"operation")


def test_an_operation_that_only_one_replica_executes_is_a_violation(world):
    world.execute(0, 1, Batch(1, ()), b"operation")
    with pytest.raises(Violation, match="different operations"):
        world.execute(1, 1, Batch(1, ()))


def test_a_request_that_no_client_signed_is_a_violation(world):
    forged = Authenticated(Request(A, 1, 1, 0, RequestKind.APPLICATION, (b"x",)), b"payload", b"signature")
    with pytest.raises(Violation, match="never signed"):
        world.execute(0, 1, Batch(1, (forged,)))


def test_two_prepared_digests_in_one_view_are_a_violation(world):
    world.step(1, world.prepared(A))
    with pytest.raises(Violation, match="digests were prepared"):
        world.step(2, world.prepared(B))


def test_a_prepared_certificate_short_of_a_quorum_is_a_violation(world):
    with pytest.raises(Violation, match=r"prepared certificate .* no quorum"):
        world.step(1, world.prepared(A, voters=(1,)))


def test_a_prepared_certificate_with_one_voter_twice_is_a_violation(world):
    with pytest.raises(Violation, match=r"prepared certificate .* no quorum"):
        world.step(1, world.prepared(A, voters=(1, 1)))


def test_two_roots_of_one_checkpoint_are_a_violation(world):
    world.step(1, world.stable(A))
    with pytest.raises(Violation, match="two different state roots"):
        world.step(2, BecameStable(4, B))


def test_a_stable_checkpoint_short_of_a_quorum_is_a_violation(world):
    with pytest.raises(Violation, match="no quorum"):
        world.step(1, world.stable(A, voters=(0, 1)))


def test_returning_to_an_earlier_view_is_a_violation(world):
    world.hosts[0].core.view = 2
    world.step(0)
    world.hosts[0].core.view = 1
    with pytest.raises(Violation, match="went back"):
        world.step(0)


def test_a_vote_sent_before_it_is_durable_is_a_violation(world):
    with pytest.raises(Violation, match="not been written to its disk"):
        world.checker.on_sent(world.hosts[1], world.signers[1].sign(Commit(0, 1, A, 1)))


def test_a_replica_that_contradicts_itself_is_a_violation(world):
    first, second = world.header(A), world.header(B)
    for header in (first, second):
        world.checker.on_durable(world.hosts[0], [Accepted(Proposal(header, Batch(1, ())), None)])
    world.checker.on_sent(world.hosts[0], Proposal(first, Batch(1, ())))
    with pytest.raises(Violation, match="contradicted itself"):
        world.checker.on_sent(world.hosts[0], Proposal(second, Batch(1, ())))


def test_contradicting_a_lost_vote_is_tolerated_if_no_answering_peer_had_it():
    world = CheckedReplicas(rollbacks=1)
    first, second = world.header(A), world.header(B)
    world.say(0, first)
    world.hear(1, 0, Proposal(first, Batch(1, ())))
    world.roll_back(0)
    world.answer(0, peer=2)
    world.step(0, Rejoined(was_amnesiac=False))
    world.say(0, second)
    world.step(1, EvidenceFound(Evidence(first, second)))


def test_ignoring_a_lost_vote_returned_by_a_peer_is_a_violation():
    world = CheckedReplicas(rollbacks=1)
    header = world.header(A)
    world.say(0, header)
    world.hear(1, 0, Proposal(header, Batch(1, ())))
    world.roll_back(0)
    world.answer(0, peer=1)
    with pytest.raises(Violation, match="was shown a lost statement"):
        world.step(0, Rejoined(was_amnesiac=False))


def test_conflicting_new_votes_are_a_violation_even_after_an_undetected_rollback():
    world = CheckedReplicas(rollbacks=1)
    world.say(0, world.header(A, seq=1))
    world.roll_back(0)
    world.step(0, Rejoined(was_amnesiac=False))
    first, second = world.header(A, seq=2), world.header(B, seq=2)
    world.say(0, first)
    with pytest.raises(Violation, match="contradicted itself"):
        world.say(0, second)
    with pytest.raises(Violation, match="accused correct replica 0"):
        world.step(1, EvidenceFound(Evidence(first, second)))


def test_contradicting_a_vote_that_survived_a_rollback_is_a_violation():
    world = CheckedReplicas(rollbacks=1)
    world.say(0, world.header(A, seq=1))
    copy = world.checker.amnesia.written(world.hosts[0])
    world.say(0, world.header(A, seq=2))
    world.roll_back(0, copy)
    world.step(0, Rejoined(was_amnesiac=False))
    with pytest.raises(Violation, match="contradicted itself"):
        world.say(0, world.header(B, seq=1))


def test_restoring_a_newer_disk_copy_makes_lost_votes_durable_again():
    world = CheckedReplicas(rollbacks=2)
    header = world.header(A, seq=1)
    world.say(0, header)
    copy = world.checker.amnesia.written(world.hosts[0])
    world.roll_back(0)
    with pytest.raises(Violation, match="not been written to its disk"):
        world.checker.on_sent(world.hosts[0], Proposal(header, Batch(1, ())))
    world.roll_back(0, copy)
    world.checker.on_sent(world.hosts[0], Proposal(header, Batch(1, ())))


def test_contradicting_a_lost_vote_after_detecting_amnesia_is_a_violation():
    world = CheckedReplicas(rollbacks=1)
    world.say(0, world.header(A))
    world.roll_back(0)
    world.step(0, Rejoined(was_amnesiac=True))
    with pytest.raises(Violation, match="contradicted itself"):
        world.say(0, world.header(B))


def test_accusing_a_correct_replica_is_a_violation(world):
    with pytest.raises(Violation, match="accused correct replica 0"):
        world.step(1, EvidenceFound(Evidence(world.header(A), world.header(B))))


def test_accusing_a_byzantine_replica_is_allowed():
    world = CheckedReplicas(byzantine=((0, "silent"),))
    world.step(1, EvidenceFound(Evidence(world.header(A), world.header(B))))


def test_evidence_that_proves_nothing_is_a_violation():
    world = CheckedReplicas(byzantine=((0, "silent"),))
    with pytest.raises(Violation, match="proves nothing"):
        world.step(1, EvidenceFound(Evidence(world.header(A), world.header(B, view=4))))


def test_an_agreed_clock_that_runs_backwards_is_a_violation(world):
    world.execute(0, 1, Batch(2, ()), b"one")
    with pytest.raises(Violation, match="clock"):
        world.execute(0, 2, Batch(1, ()), b"two")


def test_recovering_to_a_point_before_the_wal_truncation_is_a_violation(world):
    world.checker.on_truncated(world.hosts[0], 4)
    with pytest.raises(Violation, match=r"recovered up to seq 0, .* reach seq 4"):
        world.checker.on_restart(world.hosts[0])


def test_an_unacknowledged_batch_lost_in_a_crash_may_be_replaced(world):
    """The reply had not been sent yet."""
    world.execute(0, 1, Batch(1, ()), b"one")
    world.checker.on_crash(world.hosts[0])
    world.hosts[0].core.last_executed = 0
    world.checker.on_restart(world.hosts[0])
    world.execute(1, 1, Batch(2, ()), b"two")
    with pytest.raises(Violation, match="executed"):
        world.execute(0, 1, Batch(1, ()), b"one")


def test_a_batch_acknowledged_to_a_client_must_survive_a_crash(world):
    """In seed 1211, the only correct replica that had executed a batch replied and then crashed."""
    world.execute(0, 1, Batch(1, ()), b"one")
    world.checker.on_sent(world.hosts[0], Replies((Mock(outcome=Mock(seq=1)),)))
    world.checker.on_crash(world.hosts[0])
    with pytest.raises(Violation, match="executed"):
        world.execute(1, 1, Batch(2, ()), b"two")


def test_a_durably_committed_batch_must_survive_a_crash(world):
    commits = tuple(world.signers[r].sign(Commit(0, 1, Batch(1, ()).digest, r)) for r in range(3))
    world.checker.on_durable(world.hosts[0], [Committed(commits)])
    world.execute(0, 1, Batch(1, ()), b"one")
    world.checker.on_crash(world.hosts[0])
    with pytest.raises(Violation, match="executed"):
        world.execute(1, 1, Batch(2, ()), b"two")


def crashed_after(world, seq):
    """Make replica 0 durably execute the batches up to `seq`, and then crash."""
    for at in range(1, seq + 1):
        batch = Batch(at, ())
        commits = tuple(world.signers[r].sign(Commit(0, at, batch.digest, r)) for r in range(3))
        world.checker.on_durable(world.hosts[0], [Committed(commits)])
        world.execute(0, at, batch)
    world.checker.on_crash(world.hosts[0])


def test_a_replay_that_stops_short_of_the_durable_wal_is_a_violation(world):
    crashed_after(world, 2)
    world.hosts[0].core.last_executed = 1
    with pytest.raises(Violation, match=r"recovered up to seq 1, .* reach seq 2"):
        world.checker.on_restart(world.hosts[0])


def test_a_replay_that_produces_a_different_state_is_a_violation(world):
    crashed_after(world, 2)
    world.hosts[0].core.state_root = B
    with pytest.raises(Violation, match="recovered a different state at seq 2"):
        world.checker.on_restart(world.hosts[0])


def test_a_replay_that_produces_the_same_state_is_accepted(world):
    crashed_after(world, 2)
    world.checker.on_restart(world.hosts[0])


def test_a_new_view_inconsistent_with_its_view_changes_is_a_violation(world):
    changes = tuple(world.signers[r].sign(ViewChange(1, GENESIS, (), r)) for r in range(3))
    entered = world.signers[1].sign(NewView(1, changes, (world.header(A, view=1),), 1))
    with pytest.raises(Violation, match="headers that do not follow"):
        world.step(0, Persist(EnteredView(entered)))


def test_replacing_a_prepared_batch_with_a_null_request_is_a_violation(world):
    certificate = world.prepared(A).record.certificate
    changes = tuple(world.signers[r].sign(ViewChange(1, GENESIS, (certificate,), r)) for r in range(3))
    null = world.header(NULL_DIGEST, view=1)
    entered = world.signers[1].sign(NewView(1, changes, (null,), 1))
    with pytest.raises(Violation, match="headers that do not follow"):
        world.step(0, Persist(EnteredView(entered)))


def test_a_new_view_that_omits_a_committed_batch_is_a_violation(world):
    commits = tuple(world.signers[r].sign(Commit(0, 1, A, r)) for r in range(3))
    world.step(0, Persist(Committed(commits)))
    changes = tuple(world.signers[r].sign(ViewChange(1, GENESIS, (), r)) for r in range(3))
    entered = world.signers[1].sign(NewView(1, changes, (), 1))
    with pytest.raises(Violation, match="without the batch committed at seq 1"):
        world.step(0, Persist(EnteredView(entered)))


def test_a_log_beyond_its_window_is_a_violation(world):
    world.hosts[0].core.sizes["slots"] = 17
    for _ in range(15):
        world.step(0)
    with pytest.raises(Violation, match="17 slots"):
        world.step(0)


def test_exceeding_the_memory_budget_for_batches_is_a_violation(world):
    world.hosts[0].core.sizes["batch_bytes"] = 1 << 30
    for _ in range(15):
        world.step(0)
    with pytest.raises(Violation, match="batch_bytes"):
        world.step(0)


def test_too_many_events_per_second_are_reported_as_a_livelock():
    """A slow run may continue until the liveness timeout, however many STATUS messages it sends. A livelock may not."""
    world = CheckedReplicas(events_max=100)
    world.scheduler.run_until(1 * SECOND)
    for _ in range(911):  # the limit is 100 plus 50 per pair of replicas, checked at every 16th event
        world.step(0)
    with pytest.raises(Violation, match="livelock"):
        world.step(0)


def test_a_simulated_signer_cannot_sign_for_anyone_else():
    registry = Registry(4)
    with pytest.raises(ValueError, match="cannot sign"):
        SymbolicSigner(registry, 1).sign(Commit(0, 1, A, 2))
    with pytest.raises(ValueError, match="belongs to a different client"):
        ClientSigner(registry, A).sign(Request(B, 1, 1, 0, RequestKind.APPLICATION, (b"x",)))


def test_a_forged_statement_inside_a_signed_one_is_rejected():
    registry = Registry(4)
    forged = Authenticated(Checkpoint(4, A, 0), b"", b"signature")
    signed = SymbolicSigner(registry, 1).sign(ViewChange(1, CheckpointCertificate((forged,)), (), 1))
    assert not registry.accepts(signed)
    assert registry.accepts(SymbolicSigner(registry, 1).sign(ViewChange(1, GENESIS, (), 1)))


def test_divergence_without_injected_damage_is_a_violation(world):
    world.hosts[0].state.damaged = True
    world.step(0, Diverged(4, A, B))
    with pytest.raises(Violation, match="replica 1 diverged at seq 4"):
        world.step(1, Diverged(4, A, B))
