"""A fork cannot be proven from the checkpoints of a single history, and a record must match its entry."""

from typing import Any

import pytest

from bft.common.proofs.journal import validate_entry, verify_batch, verify_checkpoint
from bft.common.proofs.journal_roots import ProvenRoot, TwoHistories
from bft.errors import VerificationFailed
from bft.journal.entries import JournalEntry
from tests.helpers.execution.archives import History, make_world


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    return History(make_world(tmp_path_factory.mktemp("cluster")), 64)


def changed(entry: JournalEntry, field: str, value: Any) -> JournalEntry:
    return entry._replace(**{field: value})


def signed(history: History, size: int) -> ProvenRoot:
    return ProvenRoot(verify_checkpoint(history.note(size), history.epochs))


@pytest.mark.parametrize("slander", ["two sizes", "one root", "a false step", "one signer"])
def test_correct_replicas_cannot_be_accused_of_forking_the_journal(history, tmp_path, slander):
    early, late = signed(history, 32), signed(history, 64)
    lie = History(history.world, 32, value=lambda _: b"stolen").note(32, signers=[0])
    second = {
        "two sizes": late,
        "one root": early,
        "a false step": late._replace(steps=((32, bytes(32), bytes(32)),)),
        "one signer": ProvenRoot(early.checkpoint._replace(note=lie)),
    }[slander]
    (tmp_path / "proof").write_bytes(TwoHistories.of(early, second).encode(history.epochs.proofs))
    with pytest.raises(VerificationFailed) as raised:
        TwoHistories.load(tmp_path / "proof", history.epochs)
    assert not isinstance(raised.value, TwoHistories)


@pytest.mark.parametrize("field", ["record", "batch", "outcomes", "events"])
def test_every_hash_in_an_entry_must_match_its_record(history, field):
    entry = JournalEntry.decode(history.leaves[0])
    assert verify_batch(entry, history.records[0], history.epochs).events[0].topic == b"topic"
    with pytest.raises(VerificationFailed, match=field):
        verify_batch(changed(entry, field, bytes(32)), history.records[0], history.epochs)


@pytest.mark.parametrize("field", ["seq", "epoch"])
def test_an_entry_must_have_the_expected_sequence_number_and_epoch(history, field):
    with pytest.raises(VerificationFailed, match="batch 1 in epoch 0 claims"):
        validate_entry(changed(JournalEntry.decode(history.leaves[0]), field, 7), 1, history.epochs)
