"""A snapshot as a set of blocks: its export, which blocks it holds, and how it differs from another snapshot."""

import pytest

from bft.state.blocks import Blocks
from bft.state.nodes import TreeNode, encode_node, encode_record
from bft.state.snapshot import Snapshot, named_blocks
from tests.unit.state.trees import (
    KINDS,
    LONG,
    CountingStore,
    changed,
    content_of,
    copy_of,
    key,
    names_of_kind,
    reachable,
    snapshot_of,
    stored,
)

EXPORT = list(snapshot_of(content_of(40)).export())


@pytest.mark.parametrize("name", [b"", bytes(32), bytes(41)])
def test_a_malformed_snapshot_name_is_rejected(name):
    with pytest.raises(ValueError, match="malformed"):
        Snapshot(Blocks(), name)


@pytest.mark.parametrize("count", [0, 1, 100])
def test_importing_an_export_reproduces_the_snapshot_exactly(count):
    source = changed(snapshot_of(content_of(count)), {key(0): None})
    copy = copy_of(source)
    assert (copy.name, list(copy.items())) == (source.name, list(source.items()))
    assert stored(copy.blocks) == reachable(source)


def test_an_export_has_each_block_once():
    source = snapshot_of(content_of(100))
    assert sorted(name for name, _ in named_blocks(source.export())) == sorted(reachable(source))


def test_an_export_with_a_changed_missing_duplicated_or_moved_block_is_rejected():
    for at in range(1, len(EXPORT)):
        before, block, after = EXPORT[:at], EXPORT[at], EXPORT[at + 1 :]
        for wrong in (
            [*before, block[:-1] + b"?", *after],
            [*before, *after],
            [*before, block, block, *after],
            [*before[:-1], block, before[-1], *after],
        ):
            with pytest.raises(ValueError):  # noqa: PT011
                list(named_blocks(wrong))


@pytest.mark.parametrize("count", [0, 1, len(EXPORT) - 1])
def test_an_export_that_ends_early_is_refused(count):
    with pytest.raises(ValueError, match="blocks are missing"):
        list(named_blocks(EXPORT[:count]))


@pytest.mark.parametrize(
    "top",
    [
        b"",
        encode_record(b"k", LONG),
        encode_record(
            b"", encode_node(TreeNode(generation=1, height=0, keys=[], sizes=[], values=[], counts=[], links=[]))[1][5:]
        ),
    ],
    ids=["no block", "a record", "a record that decodes as a node"],
)
def test_an_export_must_begin_with_a_tree_node(top):
    with pytest.raises(ValueError):  # noqa: PT011
        list(named_blocks([top]))


def test_a_corrupt_block_in_an_export_is_not_stored():
    blocks = Blocks()
    with pytest.raises(ValueError, match="does not match"):
        Snapshot.from_export(blocks, [EXPORT[0], EXPORT[1] + b"?"])
    assert len(stored(blocks)) == 1


@pytest.mark.parametrize("kind", KINDS)
def test_a_snapshot_with_a_missing_block_is_incomplete(kind):
    snapshot = snapshot_of(content_of(100))
    assert snapshot.is_complete()
    snapshot.blocks.store.delete(names_of_kind(snapshot, kind)[0])
    assert not snapshot.is_complete()


def test_a_snapshot_holds_its_own_blocks_and_no_others():
    snapshots = [snapshot_of({})]
    for changes in (
        content_of(100),
        {key(0): LONG, key(2): b"new", key(10): None},
        {key(0): content_of(1)[key(0)]},  # the first value again, in a later generation
        dict.fromkeys(map(key, range(20, 200))),
        dict.fromkeys(map(key, range(20))),
    ):
        snapshots.append(changed(snapshots[-1], changes))
    blocks = snapshots[0].blocks
    for snapshot in snapshots:
        assert {name for name in stored(blocks) if snapshot.holds(name, blocks.read(name))} == reachable(snapshot)


def test_the_keys_that_differ_are_found_without_reading_the_shared_subtrees():
    before = snapshot_of(content_of(1000), Blocks(counted := CountingStore()))
    after = changed(before, {key(2): b"new", key(4): None, key(9000): b""})
    counted.reads = 0
    assert list(after.keys_differing_in(before)) == [key(2), key(9000)]
    assert counted.reads < len(stored(before.blocks)) / 5
    assert list(before.keys_differing_in(after)) == [key(2), key(4)]


def test_an_export_with_a_negative_generation_is_refused():
    _, block = encode_node(
        TreeNode(generation=1, height=0, keys=[b"a"], sizes=[1], values=[-1], counts=[], links=[bytes(32)])
    )
    with pytest.raises(ValueError, match=">= 0"):
        next(named_blocks([block]))
