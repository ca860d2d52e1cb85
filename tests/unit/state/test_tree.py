"""Reads of a tree of several levels: the results, and the number of blocks that a read needs."""

from itertools import product

import pytest

from bft.state.blocks import Blocks
from bft.state.working_tree import WorkingTree
from tests.unit.state.trees import CountingStore, content_of, height_of, key, snapshot_of

CONTENT = content_of(100)
SNAPSHOT = snapshot_of(CONTENT)
LIMITS = [b"", *map(key, (0, 1, 7, 8, 31, 32, 33, 128, 198, 199)), b"z"]
RANGES = [(low, high) for low, high in product(LIMITS, [*LIMITS, None]) if high is None or low <= high]


def inside(low: bytes, high: bytes | None) -> list[bytes]:
    return [each for each in CONTENT if low <= each and (high is None or each < high)]


def test_get_returns_the_stored_value_or_none():
    keys = [b"", *map(key, range(201)), b"z"]
    assert [SNAPSHOT.get(each) for each in keys] == [CONTENT.get(each) for each in keys]


@pytest.mark.parametrize("reverse", [False, True])
def test_a_range_includes_its_low_key_and_excludes_its_high_key(reverse):
    for low, high in RANGES:
        found = [leaf.keys[at] for leaf, places in SNAPSHOT.runs(low, high, reverse=reverse) for at in places]
        assert found == sorted(inside(low, high), reverse=reverse)


def test_a_range_that_ends_before_it_begins_is_empty():
    assert list(SNAPSHOT.items(key(150), key(20))) == []


def test_range_usage_is_the_total_size_and_count_of_its_entries():
    for low, high in RANGES:
        keys = inside(low, high)
        assert SNAPSHOT.usage(low, high) == (sum(len(each) + len(CONTENT[each]) for each in keys), len(keys))


def test_counting_a_range_reads_only_two_tree_paths():
    snapshot = snapshot_of(content_of(300), Blocks(counted := CountingStore()))
    counted.reads = 0
    assert snapshot.usage(key(10), key(590)).keys == 290
    assert counted.reads <= 2 * (height_of(snapshot) + 1)


@pytest.mark.parametrize("reverse", [False, True])
def test_starting_a_range_scan_reads_only_one_tree_path(reverse):
    snapshot = snapshot_of(content_of(300), Blocks(counted := CountingStore()))
    snapshot.blocks.clear_cache()
    counted.reads = 0
    next(snapshot.runs(key(100), key(500), reverse=reverse))
    assert counted.reads == height_of(snapshot) + 1


def test_getting_many_keys_in_any_order_gives_the_same_as_getting_each():
    tree = WorkingTree(Blocks())
    assert list(tree.get_each([b"a", b"b"])) == [(b"a", None), (b"b", None)]
    for number in range(0, 400, 2):
        tree.put(b"%03d" % number, bytes(3 * number))
    keys = [b"%03d" % number for number in (*range(401), 7, 398, 0)]
    assert list(tree.get_each(keys)) == [(key, tree.get(key)) for key in keys]
