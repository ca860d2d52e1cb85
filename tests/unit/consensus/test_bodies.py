"""Keeping and fetching batch bodies, which a prepared certificate may refer to much later (OSDI'99 §4.4).

In each view, a faulty primary can fill the log with large batches that correct replicas accept but never see prepared,
and that the next view supersedes. A faulty replica may still hold a prepared certificate for any of them.
"""

from typing import Any

import pytest

from bft.protocol.messages import (
    Batch,
    Batches,
    Bodies,
    Checkpoint,
    FetchBatches,
    FetchBodies,
    NewView,
    Prepare,
    PreparedCertificate,
    Status,
)
from tests.helpers.consensus.stage import Stage, sent


def fill_view(stage: Stage, view: int, *, slots: int) -> list[Batch]:
    """Enter the view and accept a proposal in each slot, without preparing any. Return the batches."""
    if view:
        changes = [stage.view_change(r, view=view) for r in (0, 2, 3)]
        stage.receive(view % 4, stage.new_view(view, changes))
    batches = [stage.batch(100 * (view + 1) + seq) for seq in range(1, slots + 1)]
    for seq, batch in enumerate(batches, start=1):
        stage.receive(view % 4, stage.proposal(view=view, seq=seq, batch=batch))
    return batches


def leave(stage: Stage, view: int, shown: dict[int, tuple[PreparedCertificate, ...]], by: tuple[int, ...]) -> list[Any]:
    """Deliver VIEW-CHANGEs for a view that replica 1 leads, and return the effects of the last one."""
    happened: list[Any] = []
    for replica in by:
        happened = stage.receive(replica, stage.view_change(replica, view=view, prepared=shown.get(replica, ())))
    return happened


@pytest.mark.parametrize("views", [3, 12])
def test_a_slot_keeps_at_most_three_batch_bodies_across_many_views(views: int) -> None:
    stage = Stage(n=4, me=1)
    for view in range(views):
        if view % 4 != 1:
            fill_view(stage, view, slots=8)
    assert len(fill_view(stage, 14, slots=8)) == stage.parameters.window
    assert stage.replica.sizes["bodies"] <= 3 * stage.parameters.window


def test_a_slot_keeps_at_most_three_batch_bodies_after_a_crash() -> None:
    stage = Stage(n=4, me=1)
    for view in (0, 2, 3, 4, 6):
        fill_view(stage, view, slots=8)
    stage.restart()
    assert stage.replica.sizes["bodies"] <= 3 * stage.parameters.window


@pytest.mark.parametrize("crash", [False, True])
def test_a_prepared_batch_is_still_served_after_later_views_reuse_its_slot(crash: bool) -> None:
    """The replica's VIEW-CHANGEs contain the certificate, so a new primary may need the body."""
    stage = Stage(n=4, me=1)
    first = stage.batch(1)
    stage.receive(0, stage.proposal(seq=1, batch=first))
    for replica in (2, 3):
        stage.receive(replica, stage.prepare(replica, seq=1, digest=first.digest))
    for view in (2, 3, 4):
        fill_view(stage, view, slots=1)
    if crash:
        stage.restart()
    (answer,) = sent(stage.receive(0, FetchBodies((first.digest,))), Bodies)
    assert [body.digest for body in answer.batches] == [first.digest]


def forgotten(stage: Stage) -> tuple[Batch, PreparedCertificate]:
    """Return a batch that replica 1 accepted in view 0 and has since dropped, and replica 3's certificate for it."""
    (first,) = fill_view(stage, 0, slots=1)
    for view in (2, 3):
        fill_view(stage, view, slots=1)
    return first, stage.prepared(view=0, seq=1, digest=first.digest)


def test_a_certificate_for_an_unavailable_batch_does_not_block_the_new_view() -> None:
    """A faulty replica can send the certificate to every new primary, which must then use the other VIEW-CHANGEs."""
    stage = Stage(n=4, me=1)
    first, proof = forgotten(stage)
    asked = leave(stage, 5, {3: (proof,)}, by=(2, 3))
    assert [f.digests for f in sent(asked, FetchBodies)] == [(first.digest,)]
    assert not sent(asked, NewView)
    (message,) = sent(leave(stage, 5, {}, by=(0,)), NewView)
    assert [v.message.replica for v in message.view_changes] == [0, 1, 2]
    assert not message.pre_prepares


def test_a_new_primary_starts_its_view_after_fetching_a_missing_prepared_batch() -> None:
    stage = Stage(n=4, me=1)
    first, proof = forgotten(stage)
    leave(stage, 5, {3: (proof,)}, by=(2, 3))
    (message,) = sent(stage.receive(3, Bodies((first,))), NewView)
    assert [header.message.digest for header in message.pre_prepares] == [first.digest]
    (answer,) = sent(stage.receive(0, FetchBodies((first.digest,))), Bodies)
    assert answer.batches == (first,)


def test_missing_batch_bodies_are_requested_until_all_have_arrived() -> None:
    """A reply contains as many bodies as fit. The rest are requested immediately, not a status interval later."""
    stage = Stage(n=4, me=1, checkpoint_interval=16)
    batches = [stage.batch(seq) for seq in range(1, 21)]
    proofs = tuple(stage.prepared(view=0, seq=seq, digest=b.digest) for seq, b in enumerate(batches, start=1))
    (first,) = sent(leave(stage, 1, {3: proofs}, by=(2, 3)), FetchBodies)
    assert first.digests == tuple(b.digest for b in batches[:16])
    (second,) = sent(stage.receive(3, Bodies(tuple(batches[:16]))), FetchBodies)
    assert second.digests == tuple(b.digest for b in batches[16:])
    assert sent(stage.receive(3, Bodies(tuple(batches[16:]))), NewView)


def test_an_unsolicited_batch_body_is_discarded() -> None:
    """Otherwise a liar could fill the memory of the next primary with bodies."""
    stage = Stage(n=4, me=1)
    _, proof = forgotten(stage)
    leave(stage, 5, {3: (proof,)}, by=(2, 3))
    before = stage.replica.sizes["bodies"]
    stage.receive(3, Bodies(tuple(stage.batch(number) for number in range(500, 600))))
    assert stage.replica.sizes["bodies"] == before


def test_a_batch_reproposed_from_the_previous_view_needs_no_fetch() -> None:
    stage = Stage(n=4, me=1)
    (batch,) = fill_view(stage, 2, slots=1)
    proof = stage.prepared(view=2, seq=1, digest=batch.digest)
    changes = [stage.view_change(r, view=3, prepared=(proof,) if r == 3 else ()) for r in (0, 2, 3)]
    happened = stage.receive(3, stage.new_view(3, changes))
    assert [p.digest for p in sent(happened, Prepare)] == [batch.digest]


def test_a_batch_ordered_twice_is_served_until_both_copies_are_dropped() -> None:
    stage = Stage(n=4, me=1, archive_batches_max=2)
    twice = stage.batch(1)
    served = []
    for seq in range(1, 9):
        batch = twice if seq in (1, 3) else stage.batch(seq)
        stage.order(seq, *batch.requests)
        if seq % 4 == 0:
            own = sent(stage.effects, Checkpoint)[-1]
            for replica in (0, 2):
                stage.receive(replica, stage.checkpoint(replica, seq=seq, root=own.root))
            (answer,) = sent(stage.receive(3, FetchBodies((twice.digest,))), Bodies)
            served.append(answer.batches)
    assert served == [(twice,), ()]


@pytest.mark.parametrize(("slowest", "served"), [(4, []), (3, [4]), (0, [1, 2, 3, 4]), (None, [1, 2, 3, 4])])
def test_batches_below_the_checkpoint_are_kept_only_for_lagging_peers(slowest: int | None, served: list[int]) -> None:
    """Keeping them all let one client with large values permanently double the memory of every replica."""
    stage = Stage(n=4, me=1, archive_settled_bytes_max=0)
    for replica, executed in ((0, 4), (2, 4), (3, slowest)):
        if executed is not None:
            stage.receive(replica, Status(0, True, executed, 0, 1))
    for seq in range(1, 5):
        stage.commit_batch(seq)
    own = sent(stage.effects, Checkpoint)[-1]
    for replica in (0, 2):
        stage.receive(replica, stage.checkpoint(replica, seq=4, root=own.root))
    answers = [sent(stage.receive(3, FetchBatches(seq - 1)), Batches)[0] for seq in range(1, 5)]
    assert [answer.batches[0].seq for answer in answers if answer.batches] == served
