"""Backups from several survivors yield the same history as a view change, whatever one survivor's file contains."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest

from bft import kv
from bft.cli.main import run
from bft.common.codec import encode_body
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.epochs import Epochs, make_epoch_proof
from bft.errors import ServiceError, VerificationFailed
from bft.governance.pending_commands import CommandKind
from bft.ops.restore.backup import open_backups
from bft.protocol import messages as m
from bft.storage import backup
from bft.storage.backup import LaterBatch
from tests.helpers.execution.certified_batches import CONFIG, EPOCHS, committed, prepared
from tests.helpers.execution.consortium import RESTORE
from tests.helpers.execution.recordings import Recording
from tests.helpers.execution.retired_keys import STATE, certified, replaced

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


def test_a_prepared_batch_held_by_only_one_survivor_is_restored(write: Write):
    assert last(write(committed(1, 10)), write(committed(1, 10), prepared(2, 20))) == (2, 20)


def test_the_batch_of_the_highest_view_is_chosen(write: Write):
    assert last(write(prepared(1, 10)), write(prepared(1, 11, view=1))) == (1, 11)


def test_a_committed_batch_replaces_one_that_was_only_prepared(write: Write):
    assert last(write(prepared(1, 10)), write(committed(1, 11, view=1))) == (1, 11)


def test_consecutive_prepared_batches_from_one_view_are_restored(write: Write):
    assert last(write(committed(1, 10), prepared(2, 20), prepared(3, 30))) == (3, 30)


@pytest.mark.parametrize("later", [committed(3, 30, view=1), committed(3, 30), prepared(3, 30, view=1)])
def test_replay_stops_at_a_prepared_batch_that_may_have_been_superseded(write: Write, later):
    dead = write(committed(1, 10), prepared(2, 20), later)
    assert last(dead) == (2, 20)
    assert last(dead, write(committed(2, 21, view=1))) == (3, 30)


def test_a_restore_lets_the_operator_decide_about_uncertain_batches(write: Write, tmp_path, capsys):
    (tmp_path / "cluster.toml").write_text(CONFIG.dump())
    file = write(committed(1, 10), prepared(2, 20), committed(3, 30, view=1))
    restore = [*RESTORE, str(file), "--cluster", str(tmp_path), "--out"]
    assert run([*restore, str(tmp_path / "refused")]) == 8
    assert "--until 2 to omit the 1 later batches" in capsys.readouterr().err
    assert run([*restore, str(tmp_path / "short"), "--until", "2"]) == 0
    assert run([*restore, str(tmp_path / "long"), "--trust-prepared"]) == 0
    assert "after batch 3" in capsys.readouterr().out


def test_batches_from_one_survivor_extend_the_checkpoint_of_another(write: Write):
    assert last(write(checkpoint=16), write(committed(9, 90), committed(17, 170), checkpoint=8)) == (17, 170)


def test_the_replay_stops_at_a_gap_and_reports_it(write: Write, tmp_path, capsys):
    (tmp_path / "cluster.toml").write_text(CONFIG.dump())
    file = write(committed(1, 86_400 * 10**9), committed(3, 30), prepared(4, 40))
    assert run(["backup", "verify", str(file), "--cluster", str(tmp_path)]) == 0
    said = capsys.readouterr().out
    assert "after batch 1, of 1970-01-02 00:00:00 UTC" in said
    assert "without 2 later batches, because batch 2 is missing" in said


def test_a_restore_omits_batches_only_if_asked_to(write: Write, tmp_path, capsys):
    (tmp_path / "cluster.toml").write_text(CONFIG.dump())
    file = write(committed(1, 10), committed(3, 30))
    restore = [*RESTORE, str(file), "--cluster", str(tmp_path), "--out", str(tmp_path / "new")]
    assert run(restore) == 13
    assert "--until 1 to omit" in capsys.readouterr().err
    assert run([*restore, "--until", "3"]) == 13
    assert run([*restore, "--until", "1"]) == 0


def test_the_replay_stops_at_the_requested_batch(write: Write):
    assert last(write(committed(1, 10), committed(2, 20)), write(checkpoint=8), until=8) == (8, 0)
    assert last(write(committed(1, 10), committed(2, 20)), until=1) == (1, 10)


@pytest.mark.parametrize("other", [committed(1, 11, view=1), prepared(1, 11), prepared(1, 11, view=1)])
def test_certificates_that_contradict_each_other_are_refused(write: Write, other):
    with pytest.raises(VerificationFailed, match="more than f replicas have lied"):
        last(write(committed(1, 10)), write(other))


def test_a_batch_that_was_in_flight_when_its_epoch_ended_is_void(write: Write):
    epochs = replaced(EPOCHS, 1, end=8)
    assert last(write(committed(9, 90), checkpoint=8, proofs=epochs.proofs)) == (8, 0)


def test_batches_that_contradict_the_certified_end_of_an_epoch_are_rejected(write: Write):
    epochs = replaced(EPOCHS, 1, end=8)
    with pytest.raises(VerificationFailed, match="do not lead to"):
        last(write(*[committed(seq, seq) for seq in range(1, 9)], proofs=epochs.proofs))


def test_batches_cannot_be_restored_without_the_preceding_state(write: Write):
    with pytest.raises(VerificationFailed, match="none of the backups contains a state"):
        last(write(committed(9, 90)))
    with pytest.raises(VerificationFailed, match="none of the backups contains a state"):
        last(write(committed(1, 10)), epochs=Epochs((replace(CONFIG, genesis_root=STATE.root),)))


def test_the_service_is_needed_only_for_batches_after_the_checkpoint(write: Write):
    epochs, file = Epochs((replace(CONFIG, service="absent:Service"),)), write(committed(9, 90), checkpoint=8)
    with pytest.raises(ServiceError, match="executed batch 9"):
        last(file, epochs=epochs)
    assert last(file, epochs=epochs, until=8) == (8, 0)


def test_replay_reproduces_the_state_across_settings_changes_and_a_reconfiguration(tmp_path):
    cluster = Recording()
    cluster.call("north/ada", kv.encode_put(b"k", b"1"))
    bases = [cluster.until_checkpoint()]
    cluster.agree(CommandKind.SETTINGS, b"history_seconds=1 request_timeout_ms=60000")
    proposal = cluster.propose("north", CommandKind.MEMBERS, MemberChange(2).encode())
    for member in ("south", "east"):
        cluster.approve(member, proposal)
    cluster.ready(proposal, "r0", "r1")
    bases.append(cluster.until_checkpoint())
    cluster.now_ns += 60 * 10**9  # only the new timeout keeps the roll call open this long
    cluster.ready(proposal, "r2")
    end = cluster.until_checkpoint()
    ended = cluster.state.checkpoints.snapshot_at(end)
    assert ended is not None
    proof = make_epoch_proof(cluster.checkpoints[end][0], ended)
    cluster.next_epoch()
    cluster.call("north/ada", kv.encode_put(b"k", b"2"))
    certificate = cluster.checkpoints[cluster.until_checkpoint()][0]
    for base in bases:
        stable, blocks = cluster.checkpoints[base]
        path, body = tmp_path / str(base), encode_body(m.StableCheckpoint(stable))[1]
        backup.write(path, EPOCHS.provenance(0), body, blocks, cluster.batches[base:], [proof])
        with open_backups([path], EPOCHS) as state:
            assert (state.config.epoch, state.seq, state.snapshot.root) == (1, certificate.seq, certificate.root)
