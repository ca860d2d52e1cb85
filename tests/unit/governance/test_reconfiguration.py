"""Across a reconfiguration, replicas agree on the history and the last batch, and keep their state and sessions."""

from typing import Any

import pytest

from bft.consensus.effects import SaveSnapshot
from bft.consensus.events import ClientRequest, Start
from bft.consensus.execution import Execution
from bft.consensus.replica import Replica
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.governance.pending_commands import PendingCommand
from bft.kv import KeyValue
from bft.protocol.contract.results import NotOk, decode_result
from bft.protocol.messages import (
    CheckpointCertificate,
    Evidence,
    FetchState,
    Proposal,
    ReplyStatus,
    StateChunk,
)
from bft.protocol.parameters import Beginning
from bft.sim.signatures.symbolic import SymbolicMemberKeys
from bft.state.system_records import SEQ, SystemRecord
from tests.helpers.consensus.requests import outcomes, register
from tests.helpers.consensus.stage import TENANT, Stage, executed, sent
from tests.unit.governance.reconfigurations import CHANGE, change, over, put


def recorded(stage: Stage) -> tuple[int, bytes]:
    """The epoch's end, and the change."""
    record = stage.executor.state.records.get(SystemRecord.NEXT_EPOCH) or b""
    return SEQ.unpack_from(record)[0], PendingCommand.decode_signed(record[SEQ.size :]).command


@pytest.fixture
def stage() -> Stage:
    """Replica 1 of 4; a checkpoint every 4 batches; a client has a session."""
    stage = Stage(n=4, me=1)
    stage.order(1, register())
    return stage


def following(stage: Stage, *, me: int = 1, state: Any = None, **begins: Any) -> Stage:
    """The same replica in the next epoch, or another one with a state of its own."""
    held = stage.executor.state
    assert isinstance(held, ReplicatedState)
    root = held.checkpoints.root_at(4) or b""
    then = Stage(n=4, me=me, begins=Beginning(4, root, **begins))
    then.replica = Replica(
        id=me,
        parameters=then.parameters,
        signer=then.signers[me],
        executor=BatchExecutor(then.parameters, SymbolicMemberKeys(), own := state or held),
        state=own,
    )
    then.replica.recover((), CheckpointCertificate((), then.parameters.begins if state is None else Beginning()))
    then.step(Start())
    return then


def test_requests_keep_executing_until_the_next_checkpoint_ends_the_epoch(stage: Stage) -> None:
    stage.order(2, put(1), change(2))
    assert [outcome.status for outcome in outcomes(stage.order(3, put(3)))] == [ReplyStatus.EXECUTED]
    assert not stage.replica.is_over
    assert [e.seq for e in stage.order(4, put(4)) if isinstance(e, SaveSnapshot)] == [4]
    assert stage.replica.is_over
    assert recorded(stage) == (4, CHANGE)


def test_batches_committed_beyond_the_end_of_the_epoch_are_not_executed(stage: Stage) -> None:
    """Replicas in the next epoch execute a different batch at that sequence number."""
    over(stage)
    assert not executed(stage.order(5, put(5)))
    stage.restart()
    assert stage.replica.last_executed == 4


def test_a_batch_committed_early_is_not_executed_beyond_the_epoch_end(stage: Stage) -> None:
    stage.order(5, put(5))
    assert executed(over(stage).effects) == [1, 2, 3, 4]


def test_a_replica_serves_no_fast_reads_after_its_epoch_ends(stage: Stage) -> None:
    """Replicas in the next epoch may have executed writes that this replica will never see."""
    stage.order(2, change())
    assert stage.replica.readable
    stage.order(3, put(2))
    stage.order(4, put(3))
    assert not stage.replica.readable


def test_a_second_member_change_in_the_same_epoch_is_refused(stage: Stage) -> None:
    stage.order(2, change())
    (again,) = outcomes(stage.order(3, change(2, CHANGE + b"another")))
    refused = decode_result(again.results[0])
    assert isinstance(refused, NotOk)
    assert refused.code == "changing"
    assert recorded(stage) == (4, CHANGE)


def test_a_replica_that_adopts_the_last_checkpoint_knows_that_the_epoch_is_over(stage: Stage) -> None:
    state = over(stage).executor.state
    adopting = Execution(stage.parameters, BatchExecutor(stage.parameters, SymbolicMemberKeys(), state))
    adopting.adopt(4)
    assert adopting.is_over


def test_an_impossible_change_does_not_end_the_epoch(stage: Stage) -> None:
    (outcome,) = outcomes(stage.order(2, change(command=b"impossible")))
    refused = decode_result(outcome.results[0])
    assert isinstance(refused, NotOk)
    assert refused.code == "bad_change"
    stage.order(3, put(2))
    stage.order(4, put(3))
    assert not stage.replica.is_over


def test_an_idle_primary_proposes_batches_to_finish_the_epoch(stage: Stage) -> None:
    primary = Stage(n=4, me=0)
    happened: list[Any] = []
    for seq, request in ((1, register()), (2, change())):
        (proposal,) = sent(primary.step(ClientRequest(request, TENANT)), Proposal)
        happened = primary._vote(seq, proposal.batch.digest, 0)
    assert [p.header.message.seq for p in sent(happened, Proposal)] == [3, 4]


def test_the_next_epoch_keeps_the_sessions_and_starts_in_the_chosen_view(stage: Stage) -> None:
    then = following(over(stage), view=2)
    assert (then.replica.view, then.replica.primary, then.replica.last_executed) == (2, 2, 4)
    assert not then.replica.is_over
    (before,) = outcomes(then.step(ClientRequest(put(4), TENANT)))
    assert (before.seq, before.status) == (4, ReplyStatus.EXECUTED)  # as it was executed in the epoch before
    (after,) = outcomes(then.order(5, put(5), view=2))
    assert (after.seq, after.status) == (5, ReplyStatus.EXECUTED)


@pytest.mark.parametrize(
    ("previous", "expected"), [((0, 1, None, 3), {3: 2}), ((0, 1, 2, None), {}), ((0, 1, 3, None), {2: 2})]
)
def test_a_conviction_survives_renumbering_in_the_next_epoch(stage: Stage, previous: Any, expected: Any) -> None:
    first, second = (stage.commit(3, seq=9, digest=digest * 32) for digest in (b"x", b"y"))
    stage.order(2, change(), evidence=(Evidence(first, second),))
    stage.order(3, put(2))
    stage.order(4, put(3))
    assert stage.replica.convictions == {3: 2}
    assert following(stage, previous=previous).replica.convictions == expected


def test_a_new_replica_fetches_the_initial_state_of_its_epoch(stage: Stage) -> None:
    over(stage)
    peer, joined = following(stage), following(stage, me=3, state=ReplicatedState(KeyValue()))
    assert joined.replica.last_executed == 0
    assert not joined.replica.readable
    assert not joined.replica.knows_admitted
    for _ in range(50):
        if joined.replica.last_executed == 4:
            break
        asked = sent(joined.wait(500_000_000), FetchState)
        for question in asked[:1]:
            (chunk,) = sent(peer.receive(3, question), StateChunk)
            joined.receive(1, chunk)
    assert joined.replica.last_executed == 4
    assert joined.replica.knows_admitted
    assert joined.replica.state_root == peer.replica.state_root
