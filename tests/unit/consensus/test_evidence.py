"""Evidence against a replica remains valid across views and restarts."""

import pytest

from bft.consensus.evidence import conflict
from tests.helpers.consensus.stage import Stage


@pytest.mark.parametrize("left_for", [3, 9])
@pytest.mark.parametrize(("shown_view", "hides"), [(0, True), (1, False), (2, False)])
def test_a_commit_conflicts_with_a_view_change_that_shows_an_older_certificate(shown_view, hides, left_for):
    stage = Stage(n=4, me=3)
    digest = stage.batch().digest
    commit = stage.commit(0, view=1, seq=1, digest=digest)
    left = stage.view_change(0, view=left_for, prepared=(stage.prepared(view=shown_view, seq=1, digest=digest),))
    assert conflict(commit.message, left.message) == hides


def test_evidence_against_a_peer_survives_a_restart():
    stage = Stage(n=4, me=1)
    for number in (1, 2):
        stage.receive(2, stage.commit(2, seq=1, digest=stage.batch(number).digest))
    stage.restart()
    assert [proof.accused for proof in stage.replica.evidence] == [2]
