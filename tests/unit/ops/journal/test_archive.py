"""An archive yields only what it can prove, and survives a power loss at any point of a sync."""

import os
import random
import stat
from pathlib import Path

import pytest

from bft.errors import EnvironmentFailure, VerificationFailed
from bft.ops.journal.archive.files import Published, encode_ranges
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.verification import verify_archive
from bft.storage import files
from bft.storage.directory import DirectoryLock
from bft_crypto import merkle
from bft_crypto.merkle import Edge
from tests.helpers.execution.archives import History, files_in, make_world, sync, with_west_replaced


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    return History(make_world(tmp_path_factory.mktemp("cluster")), 320)


@pytest.fixture(scope="module")
def other(history):
    return History(history.world, 320, value=lambda seq: b"value %d" % (seq + (seq == 41)))


@pytest.fixture
def archive(history, tmp_path):
    sync(tmp_path / "archive", history.replicas())
    return tmp_path / "archive"


def test_later_batches_are_readable_without_the_first_segment(history, archive):
    (archive / "private/segments/000").unlink()
    opened = Archive.open(archive, history.epochs)
    assert [batch.entry.encode() for batch in opened.batches(60, 130)] == history.leaves[59:130]
    assert [opened.entry(seq).encode() for seq in range(60, 131)] == history.leaves[59:130]
    assert opened.root_at(77) == merkle.root(history.leaves[:77])


def test_a_reader_does_not_return_batches_from_a_forked_history(history, other, archive):
    (archive / "private/segments/001").write_bytes(other.segments[33])
    opened = Archive.open(archive, history.epochs)
    assert [opened.entry(seq).encode() for seq in range(33, 65)] == history.leaves[32:64]
    assert [each for each in opened.read(33, 64) if isinstance(each, range)] == [range(41, 42)]


def test_an_archive_with_a_checkpoint_from_another_history_fails_to_open(history, other, archive):
    (archive / "public/checkpoint").write_bytes(other.note(64))
    with pytest.raises(VerificationFailed, match="does not match the archive's entries"):
        Archive.open(archive, history.epochs)


def test_a_range_that_ends_in_an_unsigned_root_fails_verification(history, archive):
    (proven_range,) = Published.load(archive / "public", history.epochs, []).proven_ranges
    forged = proven_range._replace(end=Edge(320, (bytes(32), bytes(32))))
    for folder in ("public", "private"):
        (archive / folder / "ranges").write_bytes(encode_ranges([forged]))
    with pytest.raises(VerificationFailed, match="root at the end of a range"):
        verify_archive(archive, history.epochs)
    assert Archive.open(archive, history.epochs).root_at(320) == merkle.root(history.leaves)


def test_a_reader_verifies_both_sides_of_a_gap_but_cannot_read_inside(history, tmp_path):
    sync(tmp_path, history.replicas(last=64))
    sync(tmp_path, history.replicas(129))
    opened = Archive.open(tmp_path, history.epochs)
    assert opened.ranges == [range(1, 65), range(129, 321)]
    assert [opened.root_at(size) for size in (64, 128)] == [merkle.root(history.leaves[:size]) for size in (64, 128)]
    with pytest.raises(VerificationFailed, match="does not contain batch 65"):
        list(opened.batches(60, 130))


def test_public_files_are_world_readable_and_private_files_are_owner_only(history, tmp_path):
    umask = os.umask(0o077)
    try:
        sync(tmp_path / "archive", history.replicas())
    finally:
        os.umask(umask)
    public = [tmp_path / "archive", tmp_path / "archive/public", *(tmp_path / "archive/public").rglob("*")]
    assert {stat.S_IMODE(path.stat().st_mode) for path in public} == {0o755, 0o644}
    assert stat.S_IMODE((tmp_path / "archive/private").stat().st_mode) == 0o700
    assert not any(b"value 1" in content for content in files_in(tmp_path / "archive/public").values())


def test_an_archive_allows_only_one_sync_at_a_time(history, archive):
    lock = DirectoryLock.acquire(archive / "private")
    with pytest.raises(EnvironmentFailure, match="only one sync"):
        sync(archive, history.replicas())
    lock.release()


def without_own_signature(public: dict[str, bytes]) -> dict[str, bytes]:
    """An archive that loses its key before publishing anything generates a new key."""
    return public | {"archive.vkey": b"", "checkpoint": b"".join(public["checkpoint"].splitlines()[:-1])}


class PowerLosses:
    """Before each sync and rename, makes a copy that has lost unsynced content, and some unsynced names."""

    def __init__(self, archive: Path, copies: Path, patch: pytest.MonkeyPatch) -> None:
        self.copies: list[Path] = []
        self._chance = random.Random(1)
        self._synced: set[bytes] = set()  # contents
        self._names: dict[Path, dict[str, bytes | None]] = {}
        rename = files.rename

        def crash() -> None:
            self.copies.append(copies / str(len(self.copies)))
            self._copy(archive, self.copies[-1])

        def sync_file(descriptor: int) -> None:
            self._synced.add(os.pread(descriptor, 1 << 20, 0))

        def sync_directory(directory: Path) -> None:
            crash()
            self._names[directory] = self._listed(directory)

        def rename_file(old: Path, new: Path) -> None:
            rename(old, new)
            crash()

        patch.setattr(files, "sync", sync_file)
        patch.setattr(files, "sync_directory", sync_directory)
        patch.setattr(files, "rename", rename_file)

    def _listed(self, directory: Path) -> dict[str, bytes | None]:
        found = {path.name: None if path.is_dir() else path.read_bytes() for path in directory.glob("*")}
        return {name: data if data is None or data in self._synced else b"" for name, data in found.items()}

    def _copy(self, directory: Path, copy: Path) -> None:
        copy.mkdir(parents=True)
        old, new = self._names.get(directory, {}), self._listed(directory)
        for name in sorted(old | new):
            if name in (kept := self._chance.choice((old, new))):
                if (content := kept[name]) is None:
                    self._copy(directory / name, copy / name)
                else:
                    (copy / name).write_bytes(content)
                    (copy / name).chmod(0o600)


def test_a_power_loss_never_leaves_a_published_checkpoint_without_its_batches(tmp_path, monkeypatch):
    history = History(make_world(tmp_path / "cluster", 128), 128)
    losses = PowerLosses(tmp_path / "archive", tmp_path / "copies", monkeypatch)
    sync(tmp_path / "archive", history.replicas())
    monkeypatch.undo()
    published = [copy for copy in losses.copies if (copy / "public/checkpoint").exists()]
    assert {verify_archive(copy, history.epochs).coverage.batches for copy in published} == {128}


def test_an_archive_stays_valid_and_resumable_after_any_power_loss(tmp_path, monkeypatch):
    world = make_world(tmp_path / "cluster", 128)
    history = History(world, 384, epochs=with_west_replaced(world))
    losses = PowerLosses(tmp_path / "archive", tmp_path / "copies", monkeypatch)
    sync(tmp_path / "archive", History(world, 128).replicas())
    for first in (257, 1):  # a new epoch with a gap, then the sync that fills the gap
        sync(tmp_path / "archive", history.replicas(first, signers=(2, 3)))
    monkeypatch.undo()
    monkeypatch.setattr(files, "sync", lambda _: None)
    monkeypatch.setattr(files, "sync_directory", lambda _: None)
    expected = without_own_signature(files_in(tmp_path / "archive/public"))
    replicas = history.replicas(signers=(2, 3))
    assert len(losses.copies) > 30
    for copy in losses.copies:
        if (copy / "public/checkpoint").exists():
            verify_archive(copy, history.epochs)
        sync(copy, replicas)
        assert without_own_signature(files_in(copy / "public")).items() >= expected.items()
        assert verify_archive(copy, history.epochs).coverage.batches == 384
