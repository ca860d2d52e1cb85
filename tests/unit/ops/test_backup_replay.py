"""Backups of several survivors give the history that a view change would, whatever a survivor puts into its file."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest

from bft.cli.main import run
from bft.codec import encode_body
from bft.errors import ConfigurationError, VerificationFailed
from bft.ops.backup import open_backups
from bft.proofs.epochs import Epochs
from bft.protocol import messages as m
from bft.storage import backup
from bft.storage.backup import LaterBatch
from tests.unit.governance.test_retired_keys import STATE, certified, replaced
from tests.unit.storage.test_backup_batches import CONFIG, EPOCHS, committed, prepared

Write = Callable[..., Path]


@pytest.fixture
def write(tmp_path: Path) -> Write:
    names = count()

    def write(*batches: LaterBatch, checkpoint: int = 0, proofs: Sequence[bytes] = ()) -> Path:
        certificate = certified(CONFIG, STATE.root, 3, checkpoint) if checkpoint else m.GENESIS
        path, body = tmp_path / str(next(names)), encode_body(m.StableCheckpoint(certificate))[1]
        backup.write(path, EPOCHS.provenance(0), body, STATE.export() if checkpoint else (), batches, proofs)
        return path

    return write


def last(*files: Path, until: int | None = None, epochs: Epochs = EPOCHS) -> tuple[int, int]:
    """The sequence number and the time of the last batch; the order of the files must not matter."""
    found = set()
    for order in (files, files[::-1]):
        with open_backups(order, epochs, until=until) as state:
            found.add((state.snapshot.root, state.seq, state.time_ns))
    ((_, seq, time_ns),) = found
    return seq, time_ns


def test_a_prepared_batch_that_one_survivor_has_is_restored(write: Write):
    assert last(write(committed(1, 10)), write(committed(1, 10), prepared(2, 20))) == (2, 20)


def test_the_batch_of_the_highest_view_is_chosen(write: Write):
    assert last(write(prepared(1, 10)), write(prepared(1, 11, view=1))) == (1, 11)


def test_a_committed_batch_replaces_one_that_was_only_prepared(write: Write):
    assert last(write(prepared(1, 10)), write(committed(1, 11, view=1))) == (1, 11)


def test_one_survivors_batches_continue_the_checkpoint_of_another(write: Write):
    assert last(write(checkpoint=16), write(committed(9, 90), committed(17, 170), checkpoint=8)) == (17, 170)


def test_the_replay_ends_at_a_gap_and_says_so(write: Write, tmp_path, capsys):
    (tmp_path / "cluster.toml").write_text(CONFIG.dump())
    file = write(committed(1, 86_400 * 10**9), committed(3, 30), prepared(4, 40))
    assert run(["backup", "verify", str(file), "--cluster", str(tmp_path)]) == 0
    said = capsys.readouterr().out
    assert "after batch 1, of 1970-01-02 00:00:00 UTC" in said
    assert "without 2 later batches, because batch 2 is missing" in said


def test_the_replay_ends_where_the_operator_says(write: Write):
    assert last(write(committed(1, 10), committed(2, 20)), write(checkpoint=8), until=8) == (8, 0)
    assert last(write(committed(1, 10), committed(2, 20)), until=1) == (1, 10)


@pytest.mark.parametrize("other", [committed(1, 11, view=1), prepared(1, 11), prepared(1, 11, view=1)])
def test_certificates_that_contradict_each_other_are_refused(write: Write, other):
    with pytest.raises(VerificationFailed, match="more than f replicas have lied"):
        last(write(committed(1, 10)), write(other))


def test_a_batch_that_was_in_flight_when_its_epoch_ended_is_void(write: Write):
    epochs = replaced(EPOCHS, 1, end=8)
    assert last(write(committed(9, 90), checkpoint=8, proofs=epochs.proofs)) == (8, 0)


def test_batches_that_miss_the_certified_end_of_their_epoch_are_refused(write: Write):
    epochs = replaced(EPOCHS, 1, end=8)
    with pytest.raises(VerificationFailed, match="do not lead to the state that the replicas certified"):
        last(write(*[committed(seq, seq) for seq in range(1, 9)], proofs=epochs.proofs))


def test_batches_without_the_state_before_them_restore_nothing(write: Write):
    with pytest.raises(VerificationFailed, match="no backup has a state"):
        last(write(committed(9, 90)))
    with pytest.raises(VerificationFailed, match="no backup has a state"):
        last(write(committed(1, 10)), epochs=Epochs((replace(CONFIG, genesis_root=STATE.root),)))


def test_only_later_batches_need_the_service(write: Write):
    epochs, file = Epochs((replace(CONFIG, service="absent:Service"),)), write(committed(9, 90), checkpoint=8)
    with pytest.raises(ConfigurationError, match=r"the batches after 8 have to be executed.*install it"):
        last(file, epochs=epochs)
    assert last(file, epochs=epochs, until=8) == (8, 0)
