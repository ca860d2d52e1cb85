"""Blocks have little space overhead, reads and writes need few calls, and a crash never loses a saved block."""

import errno
import itertools
import os
import random
import shutil
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path

import lmdb
import pytest

from bft.errors import StorageFailure
from bft.state.blocks import StateDamage
from bft.state.nodes import hash_of, name_of
from bft.storage import block_file, block_format, files
from bft.storage.block_file import BlockFile
from bft.storage.block_format import HEAD
from bft.storage.disk_space import DiskFull, DiskSpace
from bft.storage.gaps import SPACE
from bft.storage.salvage import Reading, read_all


def opened(path: Path, *, sync: bool = False) -> closing[BlockFile]:
    return closing(BlockFile(path, DiskSpace(path.parent), sync=sync))


def name(number: int) -> bytes:
    """As in a state transfer, the names are unordered."""
    return bytes(8) + random.Random(number).randbytes(32)


def commit(file: BlockFile, writes: dict[bytes, bytes | None]) -> None:
    for each, content in writes.items():
        file.put(each, content)
    file.flush()


def blocks_in(file: BlockFile) -> dict[bytes, bytes | None]:
    return {each: file.get(each) for each in file.names(b"", 1 << 30)}


def scatter_gaps(file: BlockFile, count: int, length: int = 1000) -> None:
    commit(file, {name(number): os.urandom(length) for number in range(2 * count)})
    commit(file, {name(number): None for number in range(0, 2 * count, 2)})


# --- space


@pytest.mark.parametrize("length", [600, 1400, 2100, 4200, 12_000])
def test_the_storage_overhead_is_small_for_any_block_size(tmp_path, length):
    with opened(tmp_path) as file:
        commit(file, {name(number): os.urandom(length) for number in range(1000)})
        assert file.sizes.files == sum(path.stat().st_size for path in tmp_path.iterdir())
        assert file.sizes.files < 1000 * (1.01 * length + 230)


def test_compression_shrinks_a_block_to_no_less_than_half_its_size(tmp_path):
    with opened(tmp_path) as file:
        commit(file, {name(0): bytes(1 << 20)})
        assert (tmp_path / "blocks").stat().st_size == 1 << 19


def test_the_file_size_stays_bounded_when_mixed_size_blocks_are_replaced(tmp_path):
    chance, live, numbers = random.Random(0), list(range(1000)), itertools.count(1000)
    with opened(tmp_path) as file:
        commit(file, {name(number): chance.randbytes(chance.randrange(600, 6000)) for number in live})
        before = (tmp_path / "blocks").stat().st_size
        for _ in range(100):
            for at in chance.sample(range(1000), 100):
                file.delete(name(live[at]))
                live[at] = next(numbers)
                file.put(name(live[at]), chance.randbytes(chance.randrange(600, 6000)))
            file.flush()
        assert (tmp_path / "blocks").stat().st_size < 1.3 * before


def test_adjacent_gaps_are_merged_and_reused_for_a_large_block(tmp_path):
    with opened(tmp_path) as file:
        scatter_gaps(file, 100)
        size = (tmp_path / "blocks").stat().st_size
        commit(file, dict.fromkeys(file.names(b"", 1000)))
        commit(file, {name(0): os.urandom(200_000)})
        assert (tmp_path / "blocks").stat().st_size == size


def test_gaps_that_are_too_short_for_a_node_are_counted_as_slivers(tmp_path):
    with opened(tmp_path) as file:
        scatter_gaps(file, 100)
        size, used, slivers = file.sizes
    assert size - used == slivers > 100_000


# --- calls


def test_a_long_block_needs_only_one_read_in_a_fragmented_file(tmp_path, monkeypatch):
    reads, pread, long = [], os.pread, os.urandom(1 << 20)
    with opened(tmp_path) as file:
        scatter_gaps(file, 500, 5000)
        commit(file, {name(0): long})
        monkeypatch.setattr(os, "pread", lambda *asked: reads.append(asked[1]) or pread(*asked))  # type: ignore[func-returns-value]
        assert file.get(name(0)) == long
        assert reads == [pytest.approx(len(long), rel=0.01)]


class Counted:
    """Counts the calls of a transaction's methods, and of its cursors' methods."""

    def __init__(self, wrapped: object, calls: Counter[str]) -> None:
        self._wrapped, self._calls = wrapped, calls

    def __getattr__(self, method: str):
        self._calls[method] += 1
        found = getattr(self._wrapped, method)
        return (lambda: Counted(found(), self._calls)) if method == "cursor" else found


def test_the_cost_of_a_large_write_is_independent_of_fragmentation(tmp_path, monkeypatch):
    def work_with(gaps: int) -> Counter[str]:
        calls, real = Counter[str](), block_file.Gaps  # type: ignore[attr-defined]
        with opened(tmp_path / f"{gaps}") as file, monkeypatch.context() as patch:
            scatter_gaps(file, gaps)
            patch.setattr(block_file, "Gaps", lambda transaction, space: real(Counted(transaction, calls), space))
            commit(file, {name(number): os.urandom(500_000) for number in range(0, 16, 2)})
            assert file._reader.stat()["overflow_pages"] == 0  # so LMDB never searches for contiguous free pages
        return calls

    assert work_with(2000) == work_with(10) != Counter()


# --- crashes


@pytest.mark.parametrize("seed", range(3))
def test_a_commit_is_atomic_under_power_loss(tmp_path, monkeypatch, seed):
    """The file of blocks loses any of the sectors that were not synced, with the old index and with the new one."""
    chance, state, crashed = random.Random(seed), tmp_path / "state", tmp_path / "crashed"
    synced = [b""]
    monkeypatch.setattr(files, "sync", lambda _: synced.append((state / "blocks").read_bytes()))

    def after_a_crash(index: bytes, old: bytes) -> dict[bytes, bytes | None]:
        new = (state / "blocks").read_bytes()
        old = old.ljust(len(new), b"\0")
        crashed.mkdir(exist_ok=True)
        (crashed / "data.mdb").write_bytes(index)
        (crashed / "blocks").write_bytes(
            b"".join(chance.choice((old, new))[at : at + 512] for at in range(0, len(new), 512))
        )
        with opened(crashed) as again:
            return blocks_in(again)

    saved: dict[bytes, bytes | None] = {}
    with opened(state, sync=True) as file:
        for _ in range(15):
            index, old = (state / "data.mdb").read_bytes(), synced[-1]
            contents = [None, *[chance.randbytes(chance.randrange(3000)) for _ in range(2)]]
            writes = {name(chance.randrange(40)): chance.choice(contents) for _ in range(15)}
            commit(file, writes)
            assert after_a_crash(index, old) == saved
            saved = {each: content for each, content in (saved | writes).items() if content is not None}
            assert after_a_crash((state / "data.mdb").read_bytes(), synced[-1]) == saved


def test_blocks_are_not_indexed_if_their_sync_failed(tmp_path, monkeypatch):
    def fail(_):
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(files, "sync", fail)
    with opened(tmp_path, sync=True) as file:
        file.put(name(0), b"block")
    with opened(tmp_path) as again:
        assert blocks_in(again) == {}


@pytest.mark.parametrize(("renames", "found"), [(0, b"old"), (1, b"new"), (2, b"new"), (3, b"new")])
def test_replacing_the_index_and_block_files_is_atomic_under_a_crash(tmp_path, monkeypatch, renames, found):
    for content in (b"old", b"new"):
        with opened(tmp_path / content.decode()) as file:
            file.put(HEAD, content)
            file.put(name_of(0, hash_of(content)), content)
    left = iter(range(renames))
    with monkeypatch.context() as patch, suppress(StopIteration):
        patch.setattr(block_format, "rename", lambda old, new: (next(left), old.rename(new)))
        block_format.replace_files(tmp_path / "old", tmp_path / "new")
    assert read_all(shutil.copytree(tmp_path / "old", tmp_path / "examined")) is Reading.SOUND
    with opened(tmp_path / "old") as file:
        assert (file.get(HEAD), *blocks_in(file).values()) == (found, found)


# --- damage


def test_an_unreadable_sector_is_treated_as_a_missing_block(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, "Input/output error")

    with opened(tmp_path) as file:
        commit(file, {name(0): b"block"})
        monkeypatch.setattr(os, "pread", fail)
        assert file.get(name(0)) is None


@pytest.mark.parametrize("damage", ["longer gap", "lost totals", "changed totals"])
def test_a_damaged_free_list_is_detected_before_any_block_is_overwritten(tmp_path, damage):
    with opened(tmp_path) as file:
        scatter_gaps(file, 3)
        before = blocks_in(file)
    with lmdb.open(str(tmp_path), lock=False) as env, env.begin(write=True) as transaction:
        if damage == "longer gap":
            transaction.put(SPACE + b"l" + (3072).to_bytes(8) + bytes(8), b"")
        elif damage == "lost totals":
            transaction.delete(SPACE)
        else:
            transaction.put(SPACE, bytes(28))
    with opened(tmp_path) as file, pytest.raises(StateDamage):
        commit(file, {name(100): os.urandom(2500)})
    with opened(tmp_path) as file:
        assert blocks_in(file) == before


def test_deleting_a_block_with_a_damaged_index_row_frees_no_other_block(tmp_path):
    with opened(tmp_path) as file:
        commit(file, {name(0): b"kept", name(1): b"deleted"})
    with lmdb.open(str(tmp_path), lock=False) as env, env.begin(write=True) as transaction:
        transaction.put(name(1), bytes(8) + (transaction.get(name(1)) or b"")[8:])
    with opened(tmp_path) as file:
        commit(file, {name(1): None})
        commit(file, {name(2): b"new"})
        assert blocks_in(file) == {name(0): b"kept", name(2): b"new"}


def test_a_commit_prefetches_gap_pages_before_writing_to_them(tmp_path, monkeypatch):
    """Otherwise the event loop waits for the disk once or twice for each cold gap."""
    asked: set[int] = set()
    write_at, is_read_ahead = files.write_at, []

    def write(descriptor: int, data: bytes, offset: int) -> None:
        is_read_ahead.append({offset // 4096, (offset + len(data) - 1) // 4096} <= asked)
        write_at(descriptor, data, offset)

    with opened(tmp_path) as file:
        scatter_gaps(file, 50, 3000)
        monkeypatch.setattr(os, "posix_fadvise", lambda _, start, *__: asked.add(start // 4096))
        monkeypatch.setattr(files, "write_at", write)
        commit(file, {name(number): os.urandom(3000) for number in range(1000, 1050)})
    assert is_read_ahead == [True] * 50


@pytest.mark.parametrize("row", [SPACE, SPACE + b"e", SPACE + b"l"])
def test_the_file_check_detects_a_missing_free_list_row(tmp_path, row):
    blocks = [b"\0" + os.urandom(1000) for _ in range(3)]
    with opened(tmp_path) as file:
        commit(file, {name_of(0, hash_of(block)): block for block in blocks})
        commit(file, {name_of(0, hash_of(blocks[1])): None})
    assert read_all(tmp_path) is Reading.SOUND
    with lmdb.open(str(tmp_path), lock=False) as environment, environment.begin(write=True) as transaction:
        cursor = transaction.cursor()
        assert cursor.set_range(row)
        cursor.delete()
    assert read_all(tmp_path) is Reading.DAMAGED


def test_a_full_disk_while_the_files_are_replaced_stops_the_replica(tmp_path, monkeypatch):
    """After DiskFull, the replica would continue running with closed files."""

    def rename(*_: Path) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(block_format, "rename", rename)
    with opened(tmp_path) as file, pytest.raises(StorageFailure, match="No space left") as failed:
        file.replace_by(tmp_path / "copy")
    assert not isinstance(failed.value, DiskFull)


@pytest.mark.parametrize("number", [errno.EDQUOT, errno.ENOSPC])
def test_a_failed_commit_tells_a_quota_from_a_full_disk(tmp_path, monkeypatch, number):
    def write_at(*_: object) -> None:
        raise OSError(number, os.strerror(number))

    with opened(tmp_path) as file, monkeypatch.context() as patch:
        patch.setattr(files, "write_at", write_at)
        with pytest.raises(DiskFull) as failed:
            commit(file, {name(1): os.urandom(5000)})
    assert failed.value.exceeds_quota is (number == errno.EDQUOT)
