"""The core's memory stays bounded whatever faulty replicas send, and it can still serve every batch."""

from typing import Any

import pytest

from bft import kv
from bft.consensus import effects as fx
from bft.consensus.events import Received, Tick
from bft.consensus.memory import sizes_max
from bft.protocol import footprint
from bft.protocol.messages import (
    Batch,
    Batches,
    Bodies,
    CertifiedBatch,
    Checkpoint,
    CheckpointCertificate,
    FetchBatches,
    FetchBodies,
    NewView,
    Prepare,
    Proposal,
    Request,
    RequestKind,
    Status,
)
from bft.protocol.parameters import SECOND
from bft.protocol.rules.limits import MESSAGE_FOOTPRINT_BYTES
from bft.sim.signatures.symbolic import Padded
from tests.helpers.consensus.stage import CLIENT, Stage, sent

WINDOW = 32
LARGEST = 1_600_000


def replica_1(**limits: Any) -> Stage:
    return Stage(n=4, me=1, checkpoint_interval=WINDOW // 2, **limits)


def batch_of(
    stage: Stage, number: int, operations: tuple[bytes, ...] = (Padded(b"", LARGEST),), *, requests: int = 1
) -> Batch:
    """Return a batch of requests from a session that does not exist."""
    made = [
        Request(CLIENT, 7, 1000 * number + each, 0, RequestKind.APPLICATION, operations) for each in range(requests)
    ]
    return Batch(stage.now.wall_ns, tuple(map(stage._client.sign, made)))


def fill(stage: Stage, view: int, *, prepared: bool = False, committed: bool = False) -> dict[int, Batch]:
    """Propose a maximum-size batch at every sequence number except 1, so that none can be executed."""
    if view:
        stage.receive(view, stage.new_view(view, [stage.view_change(peer, view=view) for peer in (0, 2, 3)]))
    batches = {seq: batch_of(stage, 100 * view + seq) for seq in range(2, WINDOW + 1)}
    for seq, batch in batches.items():
        decide(stage, seq, batch, view=view, prepared=prepared, committed=committed)
    return batches


def decide(
    stage: Stage, seq: int, batch: Batch, *, view: int = 0, prepared: bool = False, committed: bool = True
) -> list[Any]:
    happened = stage.receive(view, stage.proposal(view=view, seq=seq, batch=batch))
    for peer in (0, 2, 3):
        if prepared and peer != view:
            happened += stage.receive(peer, stage.prepare(peer, view=view, seq=seq, digest=batch.digest))
        if committed:
            happened += stage.receive(peer, stage.commit(peer, view=view, seq=seq, digest=batch.digest))
    return happened


def is_within_budget(stage: Stage) -> bool:
    """Return whether the batches in memory fit the budget, allowing for one extra batch from the last step."""
    most = (
        stage.parameters.batch_memory_bytes_max + footprint.of_request_max(stage.parameters) + MESSAGE_FOOTPRINT_BYTES
    )
    return stage.replica.sizes["batch_bytes"] <= most


def served(stage: Stage, batch: Batch) -> bool:
    (answer,) = sent(stage.receive(3, FetchBodies((batch.digest,))), Bodies)
    return bool(answer.batches == (batch,))


def executed(happened: list[Any]) -> list[Batch]:
    return [effect.batch for effect in happened if isinstance(effect, fx.Executed)]


# --- batches


@pytest.mark.parametrize("crash", [False, True])
def test_three_views_of_maximum_size_batches_are_served_within_the_memory_budget(crash: bool) -> None:
    stage = replica_1()
    views = [fill(stage, 0, prepared=True), fill(stage, 2), fill(stage, 3)]
    if crash:
        stage.replica = stage._new_replica()
        stage.replica.recover(stage.written(), stage.replica.stable)
    assert stage.replica.sizes["bodies"] == 3 * (WINDOW - 1)
    assert is_within_budget(stage)
    assert all(served(stage, batch) for batches in views for batch in batches.values())
    assert is_within_budget(stage)


def test_tiny_operations_count_towards_the_budget_by_their_size_in_memory() -> None:
    stage = replica_1(batch_memory_bytes_max=1 << 20)
    batches = [batch_of(stage, seq, (b"ab",) * 1024, requests=4) for seq in range(2, 20)]
    for seq, batch in enumerate(batches, start=2):
        decide(stage, seq, batch, committed=False)
    assert sum([batch.size for batch in batches]) < 1 << 20
    assert stage.replica.sizes["batch_bytes"] <= (1 << 20) + footprint.of_batch(batches[0])


def test_a_batch_stays_in_memory_until_its_wal_record_is_handed_over() -> None:
    stage = replica_1(batch_memory_bytes_max=0)
    batch = stage.batch()
    stage.replica.absorb(Received(0, stage.proposal(seq=1, batch=batch)), stage.now)  # bypasses the stage's WAL
    assert served(stage, batch)


def test_a_new_view_does_not_rewrite_batches_to_the_wal() -> None:
    """Otherwise that single step would have to read a whole window of batches back from the WAL."""
    stage = replica_1()
    batches = fill(stage, 0, prepared=True)
    proofs = tuple(stage.prepared(view=0, seq=seq, digest=batch.digest) for seq, batch in batches.items())
    changes = [stage.view_change(peer, view=2, prepared=proofs) for peer in (0, 2, 3)]
    happened = stage.receive(2, stage.new_view(2, changes))
    assert len(sent(happened, Prepare)) == WINDOW
    found = [fx.batch_in(effect.record) for effect in happened if isinstance(effect, fx.Persist)]
    assert [seq for seq, _ in filter(None, found)] == [1]  # the null request


@pytest.mark.parametrize("crash", [False, True])
def test_batches_fetched_by_a_new_primary_stay_within_the_memory_budget(crash: bool) -> None:
    stage = replica_1()
    batches = [batch_of(stage, seq) for seq in range(1, WINDOW + 1)]
    proofs = tuple(stage.prepared(view=0, seq=seq, digest=batch.digest) for seq, batch in enumerate(batches, start=1))
    for peer in (2, 3):
        stage.receive(peer, stage.view_change(peer, view=1, prepared=proofs))
    for batch in batches:
        stage.receive(2, Bodies((batch,)))
        assert is_within_budget(stage)
    assert sent(stage.effects, NewView)
    if crash:
        stage.restart()
    assert all(served(stage, batch) for batch in batches)


def test_a_fetched_batch_needed_by_many_slots_fills_one_slot_per_reply() -> None:
    stage = replica_1()
    batch = batch_of(stage, 1)
    proofs = tuple(stage.prepared(view=0, seq=seq, digest=batch.digest) for seq in range(1, WINDOW + 1))
    stage.receive(2, stage.new_view(2, [stage.view_change(peer, view=2, prepared=proofs) for peer in (0, 2, 3)]))
    for seq in range(1, WINDOW + 1):
        happened = stage.receive(2, Bodies((batch,)))
        assert [prepare.seq for prepare in sent(happened, Prepare)] == [seq]
        assert bool(sent(happened, FetchBodies)) == (seq < WINDOW)


def test_below_the_checkpoint_only_batches_in_memory_are_offered() -> None:
    """The other batches are removed when the WAL is truncated."""
    stage = replica_1(batch_memory_bytes_max=8 * LARGEST)
    for seq in range(1, WINDOW // 2 + 1):
        decide(stage, seq, batch_of(stage, seq))
    assert stage.replica._status().oldest_batch == 1
    own = sent(stage.effects, Checkpoint)[-1]
    for peer in (0, 2):
        stage.receive(peer, stage.checkpoint(peer, seq=own.seq, root=own.root))
    stage.effects.clear()
    oldest = stage.replica._status().oldest_batch
    assert 1 < oldest <= own.seq
    assert sent(stage.receive(3, FetchBatches(oldest - 1)), Batches)[0].batches


def test_a_backup_knows_which_requests_are_proposed_without_reading_the_wal() -> None:
    stage = replica_1(batch_memory_bytes_max=0)
    batches = fill(stage, 0)
    stage.step(Tick())
    stage.effects.clear()
    proposed = stage.replica._ordering.proposed_requests(last_executed=0)
    assert proposed == {batch.requests[0].message.id for batch in batches.values()}


# --- the work done in a single step


def test_a_backlog_of_committed_batches_is_executed_in_small_steps() -> None:
    stage = replica_1()
    batches = fill(stage, 0, committed=True)
    steps = [executed(decide(stage, 1, first := stage.batch()))]
    while stage.replica.next_deadline_ns == stage.now.monotonic_ns:
        steps.append(executed(stage.step(Tick())))
    assert [batch for step in steps for batch in step] == [first, *batches.values()]
    assert max(map(len, steps)) <= 3


def test_fetched_batches_are_executed_in_small_steps_before_more_are_fetched() -> None:
    stage = replica_1()
    stage.commit_batch(1)
    session = 1 << 16
    operations = [kv.encode_put(b"k", bytes(1 << 20)), *[kv.encode_get(b"k")] * 12]
    certified = []
    for seq, operation in enumerate(operations, start=2):
        request = stage._client.sign(Request(CLIENT, session, seq, seq - 1, RequestKind.APPLICATION, (operation,)))
        batch = Batch(stage.now.wall_ns, (request,))
        commits = tuple(stage.commit(peer, seq=seq, digest=batch.digest) for peer in (0, 2, 3))
        certified.append(CertifiedBatch(batch, commits))
    stage.replica._catch_up.compare_batches(3, WINDOW // 2)  # any request for batches will do
    stage.receive(3, Status(0, True, 100, 0, 1))
    steps = [stage.receive(3, Batches(tuple(certified)))]
    while stage.replica.next_deadline_ns == stage.now.monotonic_ns:
        steps.append(stage.step(Tick()))
    assert max([len(executed(step)) for step in steps]) <= 5
    assert [question.after for step in steps for question in sent(step, FetchBatches)] == [certified[-1].seq]


def test_queued_fetched_batches_are_not_executed_during_a_state_transfer() -> None:
    """Otherwise the state would move backwards when the transfer completes."""
    stage = replica_1()
    certified = []
    for seq in range(1, 9):
        batch = batch_of(stage, seq)
        certified.append(
            CertifiedBatch(batch, tuple(stage.commit(peer, seq=seq, digest=batch.digest) for peer in (0, 2, 3)))
        )
    stage.replica._catch_up.compare_batches(3, WINDOW // 2)
    stage.receive(3, Batches(tuple(certified)))
    votes = tuple(stage.checkpoint(peer, seq=WINDOW // 2, root=bytes(32)) for peer in (0, 2, 3))
    stage.replica._catch_up.begin(CheckpointCertificate(votes))
    assert stage.replica.last_executed < len(certified)
    assert not executed(stage.step(Tick()))


def test_a_primary_resends_at_most_two_large_proposals_per_step() -> None:
    stage = replica_1()
    batches = fill(stage, 0, prepared=True)
    for peer in (2, 3):
        stage.receive(peer, stage.view_change(peer, view=1))
    stage.wait(SECOND // 2)
    stage.replica._retransmission._large_backoff.may_resend = lambda *_: True  # type: ignore[method-assign]
    repeated = {proposal.batch.digest for proposal in sent(stage.wait(SECOND // 5), Proposal)}
    assert 0 < len(repeated & {batch.digest for batch in batches.values()}) <= 2


# --- early proposals and relays


def test_memory_for_proposals_from_future_views_is_limited_per_peer() -> None:
    stage = replica_1()
    stage.executor.time_ns = stage.now.wall_ns  # start the agreed clock, so that a full pipeline receives votes
    pipeline = [batch_of(stage, seq) for seq in range(1, stage.parameters.pipeline_depth + 1)]
    for seq, batch in enumerate(pipeline, start=1):
        stage.receive(2, stage.proposal(view=2, seq=seq, batch=batch))
    for seq in range(1, WINDOW + 1):
        stage.receive(3, stage.proposal(view=3, seq=seq, batch=batch_of(stage, 100 + seq)))
    assert stage.replica.sizes["held_bytes"] <= sizes_max(stage.parameters)["held_bytes"] // 2
    happened = stage.receive(2, stage.new_view(2, [stage.view_change(peer, view=2) for peer in (0, 2, 3)]))
    assert [prepare.digest for prepare in sent(happened, Prepare)] == [batch.digest for batch in pipeline]


def test_the_primary_limits_the_memory_for_relayed_requests_per_backup() -> None:
    stage = Stage(n=4, me=0)
    batcher, now_ns = stage.replica._pending.batcher, 0
    for number in range(1, 30):
        now_ns += stage.parameters.request_timeout_ns
        batcher.on_relay(3, batch_of(stage, number).requests[0], now_ns)
    assert 0 < stage.replica.sizes["relayed_bytes"] <= 2 * footprint.of_request_max(stage.parameters)
    assert batcher.on_relay(3, stage.request(2), now_ns)
    assert batcher.on_relay(2, batch_of(stage, 99).requests[0], now_ns)
    batcher.on_executed([relay.request.message.id for relay in batcher._relays.values()], ())
    assert stage.replica.sizes["relayed_bytes"] == 0
