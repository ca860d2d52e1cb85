"""Execution adds an entry for each batch, and the tree lives in the replicated state."""

import pytest

from bft.execution.executor import BatchExecutor
from bft.execution.position import restored_state
from bft.execution.replicated_state import ReplicatedState
from bft.journal.entries import JournalEnd, JournalEntry
from bft.journal.records import NewOutcome
from bft.journal.tree import edge_in
from bft.protocol.messages import Batch, ReplyStatus
from bft.protocol.parameters import SECOND, Beginning
from bft.sim.signatures.symbolic import SymbolicMemberKeys
from bft_crypto import merkle
from tests.helpers.consensus.requests import register
from tests.helpers.execution.written import Written
from tests.helpers.services.emitter import Emitter


def continued(written: Written, snapshot, seq: int) -> tuple[BatchExecutor, list[bytes]]:
    """Another executor that begins with the state, and its new entries."""
    state, leaves = ReplicatedState(Emitter()), []
    state.checkpoints.restore(seq, snapshot.export())
    executor = BatchExecutor(written.parameters, SymbolicMemberKeys(), state)
    executor.journal.on_entry = lambda _edge, entry, _record: leaves.append(entry)
    executor.adopt(seq)
    return executor, leaves


def test_the_state_contains_the_merkle_root_of_all_journal_entries():
    written = Written().until(12)
    edge = edge_in(written.states[12])
    assert (edge.size, edge.root) == (12, merkle.root(written.leaves))


def test_a_journal_entry_contains_the_merkle_root_of_its_outcomes():
    written = Written()
    executed = written.execute(written.request(b"emit"), written.request(b"refuse"))
    assert written.entries[-1].outcomes == merkle.root([outcome.leaf for outcome in executed.outcomes])


def test_only_the_entry_after_a_checkpoint_contains_the_state_root():
    written = Written().until(10)
    found = {entry.seq: entry.state for entry in written.entries if entry.state}
    assert found == {5: written.states[4].root, 9: written.states[8].root}


def test_a_journal_entry_records_its_epoch():
    assert Written(begins=Beginning(epoch=3)).entries[0].epoch == 3


def test_the_next_journal_entry_is_the_same_after_a_state_transfer():
    written = Written().until(8)
    executor, leaves = continued(written, written.states[8], 8)
    written.execute(request := written.request(b"emit a=b"))
    executor.execute(Batch(9 * SECOND, (request,)))
    assert leaves == written.leaves[-1:]


def test_a_restored_cluster_starts_a_new_journal_linked_to_the_old_journal():
    written = Written().until(8)
    genesis = restored_state(written.states[8], now_ns=0)
    executor, leaves = continued(written, genesis, 0)
    executor.execute(Batch(SECOND, ()))
    executor.execute(Batch(SECOND, ()))
    first, second = map(JournalEntry.decode, leaves)
    assert (first.seq, first.state, first.follows) == (1, genesis.root, JournalEnd(8, merkle.root(written.leaves)))
    assert second.follows is None
    assert executor.journal.edge.root == merkle.root(leaves)


def test_a_duplicate_request_is_journaled_only_as_its_outcome_leaf():
    written = Written()
    request = written.request(b"emit")
    first, _ = written.execute(request, request).outcomes
    written.execute(request)
    assert [record.outcomes for record in written.records[1:]] == [
        (NewOutcome(ReplyStatus.EXECUTED, first.name, first.results), first.leaf),
        (first.leaf,),
    ]


def test_a_skipped_request_has_no_outcome_in_the_journal():
    written = Written(batch_cost_max=1)
    written.execute(written.request(b"emit"), written.request(bytes(100_000)))
    assert written.records[-1].outcomes[1] is None


def test_events_are_journaled_with_their_origin_unless_the_operation_failed():
    written = Written()
    written.execute(written.request(b"remind 1"), written.request(b"refuse a=1", b"emit b=2 c=3"))
    written.execute()
    found = [(e.request, e.operation, e.topic) for record in written.records for e in record.events]
    assert found == [(1, 1, b"b"), (1, 1, b"c"), (-1, 0, b"reminder")]
    assert written.entries[1].events == merkle.root([event.leaf for event in written.records[1].events])


def test_a_dry_run_leaves_no_event_in_the_journal():
    written = Written()
    assert written.executor.dry_run(Batch(2 * SECOND, (written.request(b"emit a=1"),)))
    written.execute()
    assert not written.records[-1].events


def test_event_salts_are_unique_and_depend_on_earlier_requests():
    salts = []
    for other in (b"\1", b"\2"):
        written = Written()
        written.execute(register(client=other * 32))
        written.execute(written.request(b"emit a=1 a=1"))
        salts += [event.salt for event in written.records[-1].events]
    assert len(set(salts)) == 4


def test_a_request_makes_a_journal_checkpoint_due_a_minute_after_the_last():
    written = Written().until(4)
    written.execute()
    assert written.executor.journal_due_ns is None
    written.until(6)
    assert written.executor.journal_due_ns == 64 * SECOND


@pytest.mark.parametrize("change", [lambda leaf: leaf[:-1], lambda leaf: leaf + b"\0", lambda leaf: b"\2" + leaf[1:]])
def test_an_entry_of_another_length_or_format_is_refused(change):
    with pytest.raises(ValueError, match="journal entry"):
        JournalEntry.decode(change(Written().leaves[0]))
