"""The state's files shrink while they are written, and a defragmentation that ends early loses nothing."""

import asyncio
import itertools
import random
import shutil
from contextlib import closing, nullcontext, suppress

import lmdb
import pytest

from bft.state.blocks import REMNANTS
from bft.storage import defragmentation
from bft.storage.block_format import HEAD
from bft.storage.defragmentation import NotDefragmented
from bft.storage.snapshot import SnapshotStore
from tests.helpers.execution.snapshots import before_each_commit, opened

ROWS = 600


@pytest.fixture
def store(tmp_path, monkeypatch):
    """Two thirds of the rows were deleted."""
    monkeypatch.setattr(defragmentation, "_SLICE_BYTES", 50_000)
    (tmp_path / "data").mkdir()
    with closing(opened(tmp_path / "data")) as store:
        for number in range(ROWS):
            store.blocks.put(name(number), random.Random(number).randbytes(number * 30))
        store.blocks.flush()
        for number in range(ROWS):
            if number % 3:
                store.blocks.delete(name(number))
        store.blocks.flush()
        yield store


def name(number: int) -> bytes:
    return number.to_bytes(8)


def rows(store: SnapshotStore) -> dict[bytes, bytes | None]:
    return {each: store.blocks.get(each) for each in store.blocks.names(b"", 1 << 30)}


async def test_defragmentation_shrinks_the_file_to_its_live_data(store):
    before, (size, used, _) = rows(store), store.blocks.sizes
    await store.defragment()
    assert rows(store) == before
    assert store.blocks.sizes[0] < 1.1 * used < size / 2
    assert {path.name: path.stat().st_mode & 0o777 for path in store.path.iterdir()} == {
        "data.mdb": 0o600,
        "blocks": 0o600,
    }


@pytest.mark.parametrize("seed", range(4))
async def test_a_crash_during_defragmentation_loses_no_commits(seed, store, tmp_path):
    chance, written = random.Random(seed), rows(store)
    commits = {store.blocks.commits: dict(written)}
    running, turns = asyncio.ensure_future(store.defragment()), 0
    while not running.done():
        turns += 1
        if not store.blocks.is_committing():
            with closing(opened(shutil.copytree(store.path, tmp_path / f"{turns}" / "state").parent)) as crashed:
                assert rows(crashed) == commits[store.blocks.commits]
            shutil.rmtree(tmp_path / f"{turns}")
            for key in [name(chance.randrange(2 * ROWS)) for _ in range(3)] if chance.random() < 0.5 else ():
                written[key] = chance.choice([None, chance.randbytes(3000)])
                store.blocks.put(key, written[key])
            written = {key: value for key, value in written.items() if value is not None}
            commits[store.blocks.commits_until_saved] = dict(written)
            store.blocks.begin_commit()
        await asyncio.sleep(0.002)
    await running
    await store.commit()
    assert turns > 10
    assert rows(store) == written


async def test_a_commit_at_the_very_end_of_defragmentation_is_preserved(store, monkeypatch):
    take = defragmentation._Copy.slice

    def take_and_commit(copy):
        transaction = take(copy)
        if copy.is_complete and store.blocks.get(name(1)) is None:
            store.blocks.put(name(1), b"late")
            store.blocks.begin_commit().result()
        return transaction

    monkeypatch.setattr(defragmentation._Copy, "slice", take_and_commit)
    await store.defragment()
    assert store.blocks.get(name(1)) == b"late"


@pytest.mark.parametrize(("rewritten", "is_copied"), [(12, True), (60, False)])
async def test_defragmentation_speeds_up_under_write_load_or_gives_up(store, monkeypatch, rewritten, is_copied):
    """A usual slice has two rows, and a commit comes after each of the first 400 slices."""
    take, slices = defragmentation._Copy.slice, itertools.count()
    monkeypatch.setattr(defragmentation, "_SLICE_S", 1000)
    monkeypatch.setattr(defragmentation, "_SLICE_BYTES", 2 * defragmentation._ROW_BYTES)

    def take_and_commit(copy):
        transaction = take(copy)
        for number in range(rewritten) if next(slices) < 400 and not copy.is_complete else ():
            store.blocks.put(name(number), b"again")
        store.blocks.flush()
        return transaction

    monkeypatch.setattr(defragmentation._Copy, "slice", take_and_commit)
    with nullcontext() if is_copied else pytest.raises(NotDefragmented, match="less load"):
        await store.defragment()
    assert next(slices) < 400


async def test_a_cancelled_defragmentation_keeps_the_original_and_removes_the_copy(store):
    before, running = (rows(store), store.blocks.sizes), asyncio.ensure_future(store.defragment())
    await asyncio.sleep(0)
    assert (store.path.parent / "state.tmp").exists()
    running.cancel()
    with suppress(asyncio.CancelledError):
        await running
    assert (rows(store), store.blocks.sizes) == before
    assert not (store.path.parent / "state.tmp").exists()


async def test_a_failed_defragmentation_can_be_retried_without_data_loss(store, monkeypatch):
    def fail():
        raise lmdb.Error("Input/output error")

    before = rows(store)
    with monkeypatch.context() as patched:
        before_each_commit(patched, fail)
        with pytest.raises(NotDefragmented, match="the copy failed"):
            await store.defragment()
    await store.defragment()
    assert rows(store) == before


async def test_defragmentation_preserves_the_latest_metadata_rows(store):
    store.blocks.put(REMNANTS, b"list")
    store.blocks.put(HEAD, b"first")
    store.blocks.flush()
    running = asyncio.ensure_future(store.defragment())
    await asyncio.sleep(0)
    store.blocks.put(HEAD, b"second")
    store.blocks.flush()
    await running
    assert (store.blocks.get(HEAD), store.blocks.get(REMNANTS)) == (b"second", b"list")
