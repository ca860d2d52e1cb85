"""A replica remembers what its peers have signed, and a liar cannot make it forget."""

import pytest

from bft.consensus import effects as fx
from bft.protocol.messages import GENESIS, PreparedCertificate, QueryStable, ReplyStable, ViewChange
from tests.helpers.consensus.stage import Stage


@pytest.mark.parametrize("shown_first", [False, True])
def test_replaying_old_votes_does_not_evict_the_latest_vote_of_a_replica(shown_first: bool) -> None:
    """Otherwise a replica would not find out that it has lost votes, and its next vote could be an equivocation."""
    stage = Stage(n=4, me=1)
    window = stage.parameters.window
    last = stage.commit(2, view=3, seq=5, digest=b"x" * 32)
    if shown_first:
        stage.receive(3, last)
    stage.receive(2, last)
    for seq in range(1, 2 * window + 1):  # replica 3 replays genuine old votes
        stage.receive(3, stage.commit(2, view=0, seq=seq, digest=b"y" * 32))
    new = stage.receive(2, QueryStable(9, 0, 0))
    (reply,) = [e.message for e in new if isinstance(e, fx.Send) and isinstance(e.message, ReplyStable)]
    assert last in reply.votes


@pytest.mark.parametrize(("decoy_view", "is_commit_first"), [(2, True), (1, False)])
def test_hiding_a_commit_is_detected_despite_a_decoy_view_change(decoy_view: int, is_commit_first: bool) -> None:
    stage = Stage(n=4, me=1)
    unproven = PreparedCertificate(stage.prepared(view=0, seq=2, digest=b"y" * 32).header, ())
    decoy = stage.signers[3].sign(ViewChange(decoy_view, GENESIS, (unproven,), 3))
    hiding = stage.signers[3].sign(ViewChange(2, GENESIS, (), 3))
    commit = stage.commit(3, view=0, seq=1, digest=b"x" * 32)
    order = (commit, decoy, hiding) if is_commit_first else (decoy, hiding, commit)
    for statement in order:
        stage.receive(3, statement)
    assert [evidence.accused for evidence in stage.replica.evidence] == [3]
