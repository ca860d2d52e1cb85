"""Castro & Liskov, OSDI'99 §4.1-4.2: normal-case operation, tested sentence by sentence on a single replica."""

import pytest

from bft.consensus import effects
from bft.consensus.events import ClientRequest
from bft.protocol.messages import NULL_BATCH, Batch, Commit, Evidence, Prepare, Proposal, Reply
from bft.protocol.parameters import SECOND
from bft.protocol.rejections import Rejection
from bft.service import Context, StateMachine
from tests.helpers.consensus.stage import TENANT, Stage, executed, rejections, sent


def test_the_primary_proposes_a_request_immediately(primary: Stage) -> None:
    """§4.2: the primary starts the three-phase protocol on receiving a request."""
    happened = primary.step(ClientRequest(primary.request(7), TENANT))
    (proposal,) = sent(happened, Proposal)
    assert (proposal.header.message.view, proposal.header.message.seq) == (0, 1)


def test_a_backup_relays_a_request_to_the_primary_and_does_not_propose(backup: Stage) -> None:
    """§4.1, §4.4: a backup that receives a request relays it to the primary."""
    request = backup.request(7)
    happened = backup.step(ClientRequest(request, TENANT))
    assert effects.Send(0, request) in happened
    assert not sent(happened, Proposal)


def test_a_backup_that_accepts_a_pre_prepare_multicasts_a_prepare(backup: Stage) -> None:
    """§4.2: a backup enters the prepare phase when it accepts a pre-prepare."""
    batch = backup.batch()
    happened = backup.receive(0, backup.proposal(seq=1, batch=batch))
    assert [p.digest for p in sent(happened, Prepare)] == [batch.digest]


def test_the_proposal_and_the_prepare_are_persisted_before_the_prepare_is_sent(backup: Stage) -> None:
    """§4.2: both messages are added to the log."""
    happened = backup.receive(0, backup.proposal(seq=1, batch=backup.batch()))
    kinds = [type(e.record) if isinstance(e, effects.Persist) else type(e) for e in happened]
    assert kinds.index(effects.Accepted) < kinds.index(effects.Broadcast)


def test_a_pre_prepare_of_another_view_is_not_accepted(backup: Stage) -> None:
    """§4.2: a backup accepts a pre-prepare for view v only while it is in view v."""
    happened = backup.receive(1, backup.proposal(view=1, seq=1, batch=backup.batch()))
    assert not sent(happened, Prepare)


def test_two_pre_prepares_for_the_same_slot_prove_the_primary_faulty(backup: Stage) -> None:
    """§4.2: a backup accepts a pre-prepare only if it has not accepted a different digest for the same v and n."""
    backup.receive(0, backup.proposal(seq=1, batch=backup.batch(1)))
    happened = backup.receive(0, backup.proposal(seq=1, batch=backup.batch(2)))
    assert not sent(happened, Prepare)
    assert [e.accused for e in sent(happened, Evidence)] == [0]


@pytest.mark.parametrize("seq", [0, 9])
def test_a_pre_prepare_outside_the_watermarks_is_not_accepted(backup: Stage, seq: int) -> None:
    """§4.2: the sequence number n must be between the watermarks h and H (here 0 < n <= 8)."""
    happened = backup.receive(0, backup.proposal(seq=seq, batch=backup.batch()))
    assert not sent(happened, Prepare)


def test_a_batch_that_does_not_match_its_digest_is_rejected(backup: Stage) -> None:
    """§4.2: the digest d in the pre-prepare must be the digest of the request m."""
    header = backup.header(view=0, seq=1, digest=backup.batch(1).digest)
    happened = backup.receive(0, Proposal(header, backup.batch(2)))
    assert rejections(happened) == [Rejection.WRONG_DIGEST]
    assert not sent(happened, Prepare)


def test_a_null_batch_outside_a_new_view_is_rejected(backup: Stage) -> None:
    """§4.4: null requests are created only by a view change."""
    happened = backup.receive(0, backup.proposal(seq=1, batch=NULL_BATCH))
    assert rejections(happened) == [Rejection.BAD_BATCH]


def test_a_proposal_timestamped_far_from_the_local_clock_is_rejected(backup: Stage) -> None:
    """TOCS'02 §2.4: the backups check the non-deterministic values that the primary proposes."""
    late = Batch(backup.now.wall_ns + backup.parameters.clock_bound_ns + 1, (backup.request(1),))
    happened = backup.receive(0, backup.proposal(seq=1, batch=late))
    assert rejections(happened) == [Rejection.CLOCK]


def test_prepares_alone_do_not_prepare_a_batch_until_the_pre_prepare_arrives(backup: Stage) -> None:
    """§4.2: "prepared" requires the pre-prepare and 2f matching prepares from different backups."""
    batch = backup.batch()
    early = backup.receive(2, backup.prepare(2, seq=1, digest=batch.digest))
    early += backup.receive(3, backup.prepare(3, seq=1, digest=batch.digest))
    assert not sent(early, Commit)
    happened = backup.receive(0, backup.proposal(seq=1, batch=batch))
    assert [c.digest for c in sent(happened, Commit)] == [batch.digest]


def test_repeated_prepares_from_the_same_backup_count_once() -> None:
    """§4.2: the prepares must come from *different* backups."""
    stage = Stage(n=7, me=1)  # a quorum is 5: the PRE-PREPARE, our own PREPARE and three more
    batch = stage.batch()
    stage.receive(0, stage.proposal(seq=1, batch=batch))
    happened = [stage.receive(2, stage.prepare(2, seq=1, digest=batch.digest)) for _ in range(5)][-1]
    assert not sent(happened, Commit)
    assert rejections(happened) == [Rejection.DUPLICATE]


def test_a_prepare_from_the_primary_is_rejected(backup: Stage) -> None:
    """§4.2: the pre-prepare is already the primary's vote, so a prepare would let it vote twice."""
    batch = backup.batch()
    happened = backup.receive(0, backup.proposal(seq=1, batch=batch))
    happened = backup.receive(0, backup.prepare(0, seq=1, digest=batch.digest))
    assert rejections(happened) == [Rejection.PRIMARY_PREPARE]
    assert not sent(happened, Commit)


def test_a_vote_not_signed_by_its_sender_is_rejected(backup: Stage) -> None:
    """A connection authenticates only the replica at the other end."""
    happened = backup.receive(2, backup.prepare(3, seq=1, digest=backup.batch().digest))
    assert rejections(happened) == [Rejection.WRONG_SIGNER]


def test_a_batch_is_executed_only_after_a_quorum_of_commits(backup: Stage) -> None:
    """§4.2: "committed-local" requires 2f+1 commits, possibly including the replica's own."""
    batch = backup.batch()
    backup.receive(0, backup.proposal(seq=1, batch=batch))
    backup.receive(2, backup.prepare(2, seq=1, digest=batch.digest))  # the backup now sends its own COMMIT
    assert executed(backup.receive(0, backup.commit(0, seq=1, digest=batch.digest))) == []
    assert executed(backup.receive(2, backup.commit(2, seq=1, digest=batch.digest))) == [1]


def test_commits_for_another_digest_do_not_count(backup: Stage) -> None:
    """§4.2: the commits must match the pre-prepare."""
    batch = backup.batch()
    backup.receive(0, backup.proposal(seq=1, batch=batch))
    backup.receive(2, backup.prepare(2, seq=1, digest=batch.digest))
    for replica in (0, 2, 3):
        assert executed(backup.receive(replica, backup.commit(replica, seq=1, digest=bytes(32)))) == []


def test_batches_are_executed_in_sequence_number_order(backup: Stage) -> None:
    """§4.2: a request is executed only after all requests with lower sequence numbers."""
    first, second = backup.batch(1), backup.batch(2)
    backup.receive(0, backup.proposal(seq=2, batch=second))
    for replica in (0, 2, 3):
        assert executed(backup.receive(replica, backup.commit(replica, seq=2, digest=second.digest))) == []
    backup.receive(0, backup.proposal(seq=1, batch=first))
    happened = [e for r in (0, 2, 3) for e in backup.receive(r, backup.commit(r, seq=1, digest=first.digest))]
    assert executed(happened) == [1, 2]


def test_a_replica_replies_to_the_client_after_execution(backup: Stage) -> None:
    """§4.2: after executing, replicas send a reply to the client."""
    backup.commit_batch(1)
    replies = [e.reply for e in backup.effects if isinstance(e, effects.SendReply) and isinstance(e.reply, Reply)]
    assert [r.outcome.number for r in replies] == [1]


def test_a_request_ordered_twice_executes_once(backup: Stage) -> None:
    """§4.2: replicas guarantee exactly-once execution by keeping the last reply to each client, unchanged."""
    backup.commit_batch(1)
    first = [e.reply.outcome for e in backup.effects if isinstance(e, effects.SendReply) and isinstance(e.reply, Reply)]
    batch = Batch(backup.now.wall_ns, (backup.request(1),))
    backup.receive(0, backup.proposal(seq=2, batch=batch))
    happened = [e for r in (0, 2, 3) for e in backup.receive(r, backup.commit(r, seq=2, digest=batch.digest))]
    assert [(e.seq, e.operations) for e in happened if isinstance(e, effects.Executed)] == [(2, 0)]
    happened = backup.step(ClientRequest(backup.request(1), TENANT))
    assert [
        e.reply.outcome for e in happened if isinstance(e, effects.SendReply) and isinstance(e.reply, Reply)
    ] == first


def test_a_retransmitted_request_is_answered_from_the_cache(backup: Stage) -> None:
    """§4.1: if the request has been processed, the reply is re-sent."""
    batch = backup.commit_batch(1)
    happened = backup.step(ClientRequest(batch.requests[0], TENANT))
    assert [
        e.reply.outcome.number for e in happened if isinstance(e, effects.SendReply) and isinstance(e.reply, Reply)
    ] == [1]
    assert not sent(happened, Proposal)


def test_the_pipeline_is_bounded() -> None:
    """§5.1.4 (TOCS): the primary limits how far it runs ahead of the committed batches."""
    primary = Stage(n=4, me=0, batch_requests_max=1, is_first_batch_alone=False)
    for number in range(1, 2 * primary.parameters.pipeline_depth):
        primary.step(ClientRequest(primary.request(number), TENANT))
    assert len(sent(primary.effects, Proposal)) == primary.parameters.pipeline_depth


def batch_sizes(stage: Stage) -> list[int]:
    return [len(proposal.batch.requests) for proposal in sent(stage.effects, Proposal)]


def commit_proposed(primary: Stage) -> None:
    """Commit every batch that the primary has proposed so far."""
    for proposal in sent(primary.effects, Proposal):
        seq, digest = proposal.header.message.seq, proposal.header.message.digest
        for voter in (1, 2):
            primary.receive(voter, primary.prepare(voter, seq=seq, digest=digest))
        for voter in (1, 2):
            primary.receive(voter, primary.commit(voter, seq=seq, digest=digest))


def test_the_primary_proposes_when_pending_requests_match_the_number_in_flight(primary: Stage) -> None:
    """§5.1.4 (TOCS): every batch costs the same votes, so it should contain as many requests as are in flight."""
    for number in range(1, 9):
        primary.step(ClientRequest(primary.request(number), TENANT))
    assert batch_sizes(primary) == [1, 1, 2, 4]


def test_leftover_requests_are_proposed_once_the_batches_in_flight_are_executed() -> None:
    """§5.1.4 (TOCS): no request waits longer than it takes one batch to commit."""
    primary = Stage(n=4, me=0, is_first_batch_alone=False)
    for number in range(1, 4):
        primary.step(ClientRequest(primary.request(number), TENANT))
    assert batch_sizes(primary) == [1, 1]
    commit_proposed(primary)
    assert batch_sizes(primary) == [1, 1, 1]


def test_batch_sizes_grow_faster_after_a_large_batch() -> None:
    """§5.1.4 (TOCS): clients send a new request after each reply, so a large batch predicts more requests.

    The first request is proposed immediately. The next batch waits until it is half the size of recent ones.
    """
    primary = Stage(n=4, me=0, pipeline_depth=8, is_first_batch_alone=False)
    for number in range(1, 17):
        primary.step(ClientRequest(primary.request(number), TENANT))
    assert batch_sizes(primary) == [1, 1, 2, 4, 8]
    commit_proposed(primary)
    for number in range(17, 21):
        primary.step(ClientRequest(primary.request(number), TENANT))
    assert batch_sizes(primary)[5:] == [1, 3]


def test_a_full_batch_does_not_wait_for_the_batches_in_flight() -> None:
    """§5.1.4 (TOCS): this lets a deep pipeline fill up under heavy load."""
    primary = Stage(n=4, me=0, batch_requests_max=2, pipeline_depth=8, is_first_batch_alone=False)
    for number in range(1, 9):
        primary.step(ClientRequest(primary.request(number), TENANT))
    assert batch_sizes(primary) == [1, 1, 2, 2, 2]


class Clock(StateMachine):
    """A service that records the agreed time of each operation."""

    def __init__(self) -> None:
        self.times: list[int] = []

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        self.times.append(ctx.time_ns)
        return b""


def test_the_agreed_time_never_runs_backwards() -> None:
    """TOCS'02 §2.4: the time comes from the primary, which may lie within the bound or have its clock set back."""
    clock = Clock()
    stage = Stage(n=4, me=1, service=clock)
    stage.commit_batch(1)
    session = (1 << 16) | 0
    for number, back_ns in ((1, 0), (2, 5 * SECOND)):
        batch = Batch(stage.now.wall_ns - back_ns, (stage.request(number, session=session),))
        stage.receive(0, stage.proposal(seq=number + 1, batch=batch))
        for replica in (0, 2, 3):
            stage.receive(replica, stage.commit(replica, seq=number + 1, digest=batch.digest))
    first, second = clock.times
    assert second > first
