"""Which batches receive early replies. `tests/consensus/datadriven/early_replies.txt` covers when they are sent."""

from typing import Any

import pytest

from bft.consensus.effects import DryRunDiffered, SendReply
from bft.kv import encode_put
from bft.protocol.messages import EARLY_OPERATIONS_MAX, Batch, EarlyReply, Outcome
from bft.service import StateMachine
from tests.helpers.consensus.requests import operation, outcomes, register
from tests.helpers.consensus.stage import Stage
from tests.unit.consensus.pair import Pair
from tests.unit.governance.reconfigurations import over

PUT = encode_put(b"key", b"value")


class Counter(StateMachine):
    """A non-deterministic service, which keeps a counter outside the store."""

    def __init__(self) -> None:
        self.calls = 0

    def apply(self, ctx, operation):
        self.calls += 1
        return b"%d" % self.calls


def registered(service: StateMachine | None = None) -> Stage:
    stage = Stage(n=4, me=1, service=service)
    stage.order(1, register())
    return stage


def predicted(happened: list[Any]) -> list[Outcome]:
    return [e.reply.outcome for e in happened if isinstance(e, SendReply) and isinstance(e.reply, EarlyReply)]


def reported(happened: list[Any]) -> list[int]:
    return [e.seq for e in happened if isinstance(e, DryRunDiffered)]


def test_early_replies_to_a_small_batch_match_the_final_replies():
    happened = registered().order(2, operation(1, PUT), operation(2, *[PUT] * (EARLY_OPERATIONS_MAX - 1)))
    assert len(outcomes(happened)) == 2
    assert predicted(happened) == outcomes(happened)
    assert reported(happened) == []


@pytest.mark.parametrize("operations", [[PUT] * (EARLY_OPERATIONS_MAX + 1), [encode_put(b"key", bytes(64 << 10))]])
def test_a_large_batch_produces_no_early_replies(operations):
    happened = registered().order(2, operation(1, *operations))
    assert outcomes(happened)
    assert predicted(happened) == []


def test_a_result_that_differs_from_the_dry_run_is_reported():
    assert reported(registered(Counter()).order(2, operation(1))) == [2]


def test_no_dry_run_mismatch_is_reported_when_a_different_batch_commits():
    stage = registered()
    batch = Batch(stage.now.wall_ns, (operation(1, PUT),))
    stage.receive(0, stage.proposal(seq=2, batch=batch))
    assert predicted(stage.receive(2, stage.prepare(2, seq=2, digest=batch.digest)))
    first = stage.prepared(view=0, seq=1, digest=Batch(stage.now.wall_ns, (register(),)).digest)
    stage.receive(2, stage.new_view(2, [stage.view_change(peer, view=2, prepared=(first,)) for peer in (0, 2, 3)]))
    other = Batch(stage.now.wall_ns, (operation(2, PUT),))
    happened = stage.receive(2, stage.proposal(view=2, seq=2, batch=other))
    for replica in (0, 2, 3):
        happened += stage.receive(replica, stage.commit(replica, view=2, seq=2, digest=other.digest))
    assert outcomes(happened)
    assert reported(happened) == []


def test_a_replica_sends_no_early_replies_while_repairing_its_state():
    pair = Pair()
    pair.order(2, 4, wrong_at=3)
    pair.wrong.receive(0, pair.certificate(4))
    assert pair.wrong.replica.repairing
    pair.order(5, 5)
    assert [outcome.seq for outcome in predicted(pair.honest.effects)] == [2, 3, 4, 5]
    assert [outcome.seq for outcome in predicted(pair.wrong.effects)] == [2, 3, 4]


def test_no_early_replies_are_sent_after_the_last_batch_of_an_epoch():
    """The next epoch executes a different batch at that sequence number."""
    stage = over(registered())
    stage.order(5, operation(5, PUT))
    assert stage.replica.last_prepared == 5
    assert predicted(stage.effects)[-1].seq == 4
