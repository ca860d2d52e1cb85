"""A new view re-proposes every batch that may have committed (OSDI'99 §4.4)."""

from itertools import combinations

import pytest

from bft.consensus.new_view import reproposals, valid_view_change
from bft.protocol.messages import NULL_DIGEST
from tests.helpers.consensus.stage import Stage


@pytest.mark.parametrize("n", [4, 5, 6, 7])
def test_every_quorum_of_view_changes_reproposes_a_batch_that_a_quorum_prepared(n: int) -> None:
    """A batch that committed was prepared by a quorum; every quorum that changes the view must keep the batch."""
    stage = Stage(n=n, me=n - 1)
    digest = stage.batch().digest
    certificate = stage.prepared(view=0, seq=3, digest=digest)
    for prepared_by in combinations(range(n), stage.quorum):
        for changing in combinations(range(n), stage.quorum):
            # up to f replicas in both quorums lie and hide the batch
            liars = set(changing[: stage.replica.quorums.f])
            votes = [
                stage.view_change(r, view=1, prepared=(certificate,) if r in prepared_by and r not in liars else ())
                for r in changing
            ]
            assert reproposals([v.message for v in votes]) == [(1, NULL_DIGEST), (2, NULL_DIGEST), (3, digest)]


def test_nothing_is_reproposed_when_no_batch_was_prepared() -> None:
    stage = Stage(n=4, me=3)
    assert reproposals([stage.view_change(r, view=1).message for r in range(3)]) == []


@pytest.mark.parametrize(("seq", "is_valid"), [(0, False), (1, True), (8, True), (9, False)])
def test_a_view_change_may_claim_only_batches_between_its_watermarks(seq: int, is_valid: bool) -> None:
    stage = Stage(n=4, me=3, checkpoint_interval=4)
    vote = stage.view_change(0, view=1, prepared=(stage.prepared(view=0, seq=seq, digest=stage.batch().digest),))
    assert valid_view_change(vote.message, stage.replica.quorums, stage.parameters) == is_valid
