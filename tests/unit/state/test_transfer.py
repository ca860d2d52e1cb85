"""State transfer from honest, lying and unresponsive sources."""

from collections.abc import Callable

import pytest

from bft.state import transfer
from bft.state.blocks import Blocks
from bft.state.snapshot import Snapshot
from bft.state.transfer import TOP, StateSync, answer_for
from tests.unit.state.trees import (
    ANY_BYTES,
    KINDS,
    CountingStore,
    changed,
    content_of,
    copy_of,
    height_of,
    key,
    names_of_kind,
    reachable,
    snapshot_of,
    stored,
    sync_of,
)


@pytest.fixture
def source():
    return snapshot_of(content_of(200))


def answer(source: Snapshot, name: bytes) -> bytes:
    block = answer_for(source, name)
    assert block is not None
    return block


def serve(sync: StateSync, source: Snapshot, limit: int) -> list[bytes]:
    """Answer one query and return the requested block names."""
    names = list(sync.missing(limit, ANY_BYTES))
    assert all(sync.accept(name, answer(source, name)) or name == TOP for name in names)
    return names


def fetch_all(sync: StateSync, source: Snapshot) -> list[bytes]:
    """Answer queries until the sync has the source's snapshot. Return the requested block names."""
    asked = []
    while names := serve(sync, source, 7):
        asked += names
    assert sync.result().name == source.name
    assert list(sync.result().export()) == list(source.export())
    return asked


def after_top(source: Snapshot, blocks: Blocks | None = None) -> StateSync:
    sync = sync_of(source.root, blocks)
    serve(sync, source, 1)
    return sync


# --- the source


@pytest.mark.parametrize("name", [b"head", b"\x00", bytes(40), b"\xff" * 40, b"\x01" * 5000])
def test_a_request_for_an_unknown_block_is_ignored_without_reporting_damage(source, name):
    source.blocks.store.put(b"head", b"no block")
    assert answer_for(source, name) is None
    assert source.blocks.failure is None


def test_a_source_sends_no_block_that_is_newer_than_the_snapshot(source):
    assert answer_for(source, changed(source, {key(0): b"later"}).name) is None


# --- what is fetched


@pytest.mark.parametrize("count", [0, 1, 200])
def test_an_empty_replica_fetches_each_block_once(count):
    source = snapshot_of(content_of(count))
    sync = sync_of(source.root)
    asked = fetch_all(sync, source)
    assert len(asked) == len(reachable(source))
    assert sync.progress == (len(asked), 0)


def test_a_sync_to_the_current_state_fetches_nothing(source):
    older = copy_of(source)
    assert fetch_all(sync_of(source.root, older.blocks, older), source) == []


def test_a_sync_fetches_only_changed_blocks_and_skips_shared_subtrees(source):
    older = copy_of(source, Blocks(counted := CountingStore()))
    newer = changed(source, {key(2): b"changed", key(4): None})
    sync, counted.reads = sync_of(newer.root, older.blocks, older), 0
    while serve(sync, newer, 7):
        pass
    assert sync.progress == (len(reachable(newer) - reachable(source)), 0)
    assert counted.reads < len(reachable(source)) / 3
    assert sync.result().is_complete()


@pytest.mark.parametrize("kind", KINDS[1:])
@pytest.mark.parametrize("is_changed", [False, True])
def test_a_sync_refetches_only_the_missing_or_corrupt_block(source, kind, is_changed):
    blocks, name = copy_of(source).blocks, names_of_kind(source, kind)[0]
    blocks.store.delete(name)
    if is_changed:
        blocks.store.put(name, source.blocks.read(name) + b"?")
    assert fetch_all(sync_of(source.root, blocks), source) == [TOP, name]


def test_a_restarted_sync_fetches_only_the_root_and_the_missing_blocks(source):
    sync = after_top(source, blocks := Blocks())
    for _ in range(10):
        serve(sync, source, 5)
    lacking = reachable(source) - stored(blocks)
    assert sorted(fetch_all(sync_of(source.root, blocks), source)) == sorted({TOP, *lacking})


def test_requesting_the_result_of_an_incomplete_sync_raises(source):
    for sync in (sync_of(source.root), after_top(source)):
        sync.missing(100, ANY_BYTES)
        with pytest.raises(RuntimeError, match="not complete"):
            sync.result()


# --- a hostile source


@pytest.mark.parametrize(
    "lie",
    [
        lambda block: block[:-1],
        lambda block: block + b"\x00",
        lambda block: block[:3] + bytes([block[3] ^ 1]) + block[4:],
        lambda block: block[:9] + bytes([block[9] ^ 1]) + block[10:],
        lambda block: b"",
        lambda block: b"\xff" * 512,
    ],
)
def test_a_forged_block_is_rejected_without_effect(lie: Callable[[bytes], bytes]):
    source = snapshot_of(content_of(40))
    sync = sync_of(source.root, blocks := Blocks())
    while names := list(sync.missing(1, ANY_BYTES)):
        before = sync.progress, stored(blocks)
        assert not sync.accept(names[0], lie(answer(source, names[0])))
        assert (sync.progress, stored(blocks)) == before
        assert sync.accept(names[0], answer(source, names[0]))
    assert sync.complete


def test_a_block_sent_under_the_wrong_name_is_rejected(source):
    sync = after_top(source)
    first, second = sync.missing(2, ANY_BYTES)
    assert not sync.accept(first, answer(source, second))
    assert not sync_of(source.root).accept(TOP, answer(source, second))


def test_a_valid_but_unrequested_block_is_rejected(source):
    sync = after_top(source, blocks := Blocks())
    foreign = snapshot_of({b"k": b"value"})
    assert not sync.accept(foreign.name, answer(foreign, TOP))
    assert stored(blocks) == {source.name}


def test_a_block_is_accepted_once(source):
    sync = after_top(source)
    (name,) = serve(sync, source, 1)
    progress = sync.progress
    assert not sync.accept(TOP, answer(source, TOP))
    assert not sync.accept(name, answer(source, name))
    assert sync.progress == progress


# --- a source that does not answer


def test_a_block_is_not_requested_again_until_it_is_requeued(source):
    sync = after_top(source)
    names = sync.missing(100, ANY_BYTES)
    assert sync.missing(100, ANY_BYTES) == {}
    sync.requeue(names)
    assert sync.missing(100, ANY_BYTES) == names


def test_every_source_is_asked_for_the_root_block(source):
    sync = sync_of(source.root)
    assert list(sync.missing(5, ANY_BYTES)) == list(sync.missing(5, ANY_BYTES)) == [TOP]


def test_requeueing_names_that_are_not_outstanding_does_nothing(source):
    sync = after_top(source)
    progress = sync.progress
    sync.requeue([TOP, source.name, b"\xff"])
    assert sync.progress == progress


def test_a_late_reply_for_a_requeued_block_is_accepted(source):
    sync = after_top(source)
    (name,) = sync.missing(1, ANY_BYTES)
    sync.requeue([name])
    assert sync.accept(name, answer(source, name))
    assert name not in fetch_all(sync, source)


# --- another target


def test_a_sync_with_a_moving_target_fetches_no_block_twice(source):
    older = snapshot_of({b"other": b"state"})
    sync, asked = sync_of(source.root, older.blocks, older), []
    for i in range(10):
        for _ in range(4):
            asked += serve(sync, source, 3)
        source = changed(source, {key(40 * i): b"changed"})
        sync = sync.towards(source.root)
    below_tops = [name for name in asked + fetch_all(sync, source) if name != TOP]
    assert len(below_tops) == len(set(below_tops))


def test_a_repeatedly_restarted_sync_still_completes(source):
    """On a slow link, the sync restarts before each answer arrives."""
    sync = sync_of(source.root)
    for _ in reachable(source):
        name, *_ = sync.missing(2, ANY_BYTES)  # the second name is never answered
        assert sync.accept(name, answer(source, name))
        sync = sync.towards(source.root)
    assert fetch_all(sync, source) == []


# --- bounds


@pytest.mark.parametrize(("bytes_max", "count"), [(0, 1), (250_000, 2), (ANY_BYTES, 5)])
def test_a_block_request_respects_the_byte_limit_but_is_never_empty(bytes_max, count):
    sync = after_top(snapshot_of({b"%d" % number: bytes(100_000) for number in range(5)}))
    assert len(sync.missing(100, bytes_max)) == count


def test_the_queue_of_missing_blocks_is_bounded_by_the_tree_height():
    source = snapshot_of(content_of(1000))
    sync, widest = sync_of(source.root), 0
    while serve(sync, source, 2):
        widest = max(widest, sync.progress[1])
    assert widest <= 2 * 7 * (height_of(source) + 1)


def test_a_sync_searches_local_blocks_in_bounded_steps(source, monkeypatch):
    monkeypatch.setattr(transfer, "_SEARCHED_BYTES_MAX", 10 * transfer._VISIT_BYTES)
    sync = sync_of(source.root, copy_of(source, Blocks(counted := CountingStore())).blocks)
    while serve(sync, source, 7):
        assert counted.reads <= 10
        counted.reads = 0
    assert sync.complete
    assert sync.progress[0] == 1
