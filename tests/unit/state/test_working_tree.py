"""Writes to the tree: content, shape, cost, and what the root depends on."""

import math
import random
from collections.abc import Callable

import pytest

from bft.state import working_tree
from bft.state.blocks import Blocks
from bft.state.nodes import NODE_MEMORY_BYTES, entry_memory_bytes, is_record
from bft.state.snapshot import Snapshot
from bft.state.working_tree import WorkingTree
from tests.helpers.seeds import some_of
from tests.helpers.traced import traced
from tests.unit.state.trees import (
    LONG,
    CountingStore,
    changed,
    check_structure,
    content_of,
    copy_of,
    height_of,
    key,
    names_of_kind,
    reachable,
    snapshot_of,
    write,
)


def random_changes(chance: random.Random) -> dict[bytes, bytes | None]:
    """Changes of a few keys, or of a run of keys that spans subtrees."""
    start = chance.randrange(150)
    numbers = chance.choice((chance.sample(range(200), 20), range(start, start + 60)))
    deleted = chance.choice((0, 0.3, 1))
    values = (b"", b"1", b"2", bytes(512), bytes(513), LONG)
    return {key(number): None if chance.random() < deleted else chance.choice(values) for number in numbers}


# --- content


@pytest.mark.parametrize("seed", some_of(6))
def test_every_snapshot_is_well_formed_and_unaffected_by_later_writes(seed):
    chance, tree = random.Random(seed), WorkingTree(Blocks())
    model: dict[bytes, bytes] = {}
    taken = []
    for _ in range(25):
        write(tree, changes := random_changes(chance))
        model = {each: value for each, value in (model | changes).items() if value is not None}
        assert list(tree.items()) == sorted(model.items())
        taken.append((tree.snapshot(), model))
    for snapshot, content in taken:
        check_structure(snapshot)
        assert dict(snapshot.items()) == content


@pytest.mark.parametrize("seed", some_of(4))
def test_size_overrides_behave_the_same_for_cached_and_stored_nodes(seed):
    """Few keys, values and sizes, so that a write often changes only the value, only the size, or nothing."""
    chance, hot, stored = random.Random(seed), WorkingTree(Blocks()), WorkingTree(Blocks())
    model: dict[bytes, tuple[bytes, int]] = {}
    for _ in range(4):
        for _ in range(150):
            each = key(chance.randrange(chance.choice((2, 20))))
            value = chance.choice((b"1", b"2", b"1", b"2", b"", bytes(512), LONG, None))
            size = chance.choice((0, 9000, 9000, 9000))
            for tree in (hot, stored):
                tree.delete(each) if value is None else tree.put(each, value, size)
            stored.store_nodes(0)
            model.pop(each, None)
            model |= {} if value is None else {each: (value, size)}
            assert hot.find(each) == model.get(each, (None, None))
            assert hot.size_of(each) == hot.find(each)[1]
            assert hot.usage() == (sum(size for _, size in model.values()), len(model))
        snapshot = hot.snapshot()
        check_structure(snapshot, {each: size for each, (_, size) in model.items()})
        assert dict(snapshot.items()) == {each: value for each, (value, _) in model.items()}
        assert snapshot.root == stored.snapshot().root


@pytest.mark.parametrize("step", [1, -1, 37])
def test_a_tree_shrinks_to_one_empty_leaf_and_grows_again(step):
    tree = WorkingTree(Blocks())
    write(tree, content_of(100))
    for i in range(100):
        tree.delete(key(2 * (i * step % 100)))
        if i % 7 == 0:
            check_structure(tree.snapshot())
    empty = tree.snapshot()
    assert (reachable(empty), empty.usage()) == ({empty.name}, (0, 0))
    write(tree, content_of(100))
    assert dict(tree.snapshot().items()) == content_of(100)


# --- shape

ORDERS: dict[str, Callable[[int], list[int]]] = {
    "ascending": lambda count: list(range(count)),
    "descending": lambda count: list(range(count))[::-1],
    "inwards": lambda count: sorted(range(count), key=lambda i: min(i, count - i)),
    "outwards": lambda count: sorted(range(count), key=lambda i: abs(i - count // 2)),
    "random": lambda count: random.Random(0).sample(range(count), count),
}


@pytest.mark.parametrize("order", ORDERS)
def test_the_longest_keys_keep_tree_height_and_node_size_bounded(order):
    snapshot = snapshot_of({bytes(4090) + b"%06d" % i: bytes(512) for i in ORDERS[order](400)})
    check_structure(snapshot)
    assert height_of(snapshot) < math.log(400, 4)
    assert max(map(len, snapshot.export())) < 8 * (4096 + 512)


@pytest.mark.parametrize("order", ORDERS)
def test_every_node_has_at_least_four_entries_after_a_split(order):
    """The bound on the tree's height depends on this minimum."""
    snapshot = snapshot_of({key(i): b"" for i in ORDERS[order](200)})
    assert min(len(snapshot.blocks.node(name).keys) for name in reachable(snapshot) - {snapshot.name}) >= 4


def test_alternating_inserts_and_deletes_cannot_inflate_the_tree_height():
    tree = WorkingTree(Blocks())
    for i in range(1000):
        tree.put(key(i), b"")
        if i >= 8 and i % 50:
            tree.delete(key(i - 8))
    assert height_of(tree.snapshot()) < math.log(1000, 4)


@pytest.mark.parametrize("order", ORDERS)
def test_a_node_of_short_keys_fits_a_page(order):
    snapshot = snapshot_of({b"%08d" % i: bytes(i % 7 * 80) for i in ORDERS[order](1500)})
    assert height_of(snapshot) >= 2
    assert max(map(len, snapshot.export())) <= 4096 - 64


def test_a_leaf_splits_when_its_values_grow():
    small = snapshot_of({b"%d" % i: b"" for i in range(50)})
    grown = changed(small, {b"%d" % i: bytes(512) for i in range(50)})
    assert max(len(block) for block in grown.export() if not is_record(block)) <= 4096


@pytest.mark.parametrize("later_keys", [0, 3])
def test_sequential_inserts_produce_well_filled_leaves(later_keys):
    content = {b"z%d" % i: b"" for i in range(later_keys)} | {b"%08d" % i: bytes(20) for i in range(2000)}
    snapshot = snapshot_of(content)
    sizes = [len(snapshot.blocks.read(name)) for name in names_of_kind(snapshot, "leaf")]
    assert sum(sizes) / len(sizes) > 0.75 * 4096


def test_inner_nodes_store_only_short_separator_prefixes():
    snapshot = snapshot_of({b"%03d" % i + bytes(1000): b"" for i in range(100)})
    assert max(map(len, snapshot.blocks.node(snapshot.name).keys)) <= 3


# --- cost


def test_one_change_writes_only_the_path_from_leaf_to_root():
    base = snapshot_of(content_of(300), Blocks(counted := CountingStore()))
    counted.writes = 0
    changed(base, {key(2): b"changed"})
    assert counted.writes == height_of(base) + 1


def test_repeated_changes_to_one_leaf_are_coalesced_before_writing():
    base = snapshot_of(content_of(300), Blocks(counted := CountingStore()))
    tree, counted.writes = WorkingTree(base.blocks, base), 0
    for i in range(50):
        tree.put(key(2), b"%d" % i)
    tree.snapshot()
    assert counted.writes <= height_of(base) + 2


def test_writing_the_present_values_and_deleting_absent_keys_changes_nothing():
    base = snapshot_of(content_of(50), Blocks(counted := CountingStore()))
    counted.writes = 0
    assert changed(base, content_of(50) | {key(1): None, b"z": None}).name == base.name
    assert counted.writes == 0


@pytest.mark.parametrize("deletes", [False, True])
def test_the_number_of_unwritten_nodes_in_memory_is_bounded(monkeypatch, deletes):
    monkeypatch.setattr(working_tree, "CHANGED_BYTES_MAX", 20_000)
    blocks = Blocks(counted := CountingStore())
    tree = WorkingTree(blocks, snapshot_of(content_of(300), blocks) if deletes else None)
    write(tree, {key(i): None if deletes else b"" for i in range(0, 600, 4)})
    counted.writes = 0
    tree.snapshot()
    assert counted.writes <= 10


@pytest.mark.parametrize(("key_bytes", "value_bytes"), [(4000, 512), (3, 2), (16, 100)])
def test_the_memory_estimate_for_changed_nodes_covers_their_real_usage(key_bytes: int, value_bytes: int) -> None:
    chance = random.Random(0)
    tree = WorkingTree(Blocks())
    with traced() as memory:
        keys = [chance.randbytes(key_bytes) for _ in range(3000)]
        for each in keys:
            tree.put(each, chance.randbytes(value_bytes), 1000 + len(each))
        for each in keys[::3]:
            tree.delete(each)
        del keys
    assert memory.kept <= tree.changed_bytes < 2 * memory.kept
    tree.snapshot()
    assert tree.changed_bytes == 0


@pytest.mark.parametrize("seed", range(5))
def test_the_tracked_size_of_a_node_always_matches_its_entries(seed: int) -> None:
    chance, tree = random.Random(seed), WorkingTree(Blocks())
    keys = [b"k" * chance.choice((0, 300, 600)) + chance.randbytes(chance.randint(1, 300)) for _ in range(400)]
    for step in range(3000):
        if chance.random() < (0.2, 0.8)[step // 750 % 2]:
            tree.delete(chance.choice(keys))
        else:
            tree.put(chance.choice(keys), chance.randbytes(chance.choice((0, 9, 9, 600))))
        for node in tree._changed:
            assert node.memory_bytes == NODE_MEMORY_BYTES + entry_memory_bytes(node.keys, node.values)
        if chance.random() < 0.01:
            tree.snapshot()


# --- the root


def reopened(_: WorkingTree, snapshot: Snapshot) -> WorkingTree:
    copy = copy_of(snapshot)
    return WorkingTree(copy.blocks, copy)


def roots_with(
    after_write: Callable[[WorkingTree], object] = lambda _: None,
    after_snapshot: Callable[[WorkingTree, Snapshot], WorkingTree] = lambda tree, _: tree,
) -> list[bytes]:
    chance, tree, roots = random.Random(1), WorkingTree(Blocks()), []
    for _ in range(8):
        for each, value in [*random_changes(chance).items(), *random_changes(chance).items()]:
            write(tree, {each: value})
            after_write(tree)
        roots.append((snapshot := tree.snapshot()).root)
        tree = after_snapshot(tree, snapshot)
    return roots


@pytest.mark.parametrize("left", [0, 1, 3, 10])
def test_the_root_does_not_depend_on_when_nodes_are_stored(left):
    assert roots_with(lambda tree: tree.store_nodes(left)) == roots_with()


def test_the_root_does_not_depend_on_the_cache():
    assert roots_with(lambda tree: tree.blocks.clear_cache()) == roots_with()


def test_computing_intermediate_roots_does_not_affect_later_roots():
    assert roots_with(WorkingTree.top_name) == roots_with()


def test_a_tree_reopened_from_a_snapshot_produces_the_same_roots():
    assert roots_with(after_snapshot=reopened) == roots_with()


def test_a_redundant_snapshot_does_not_affect_later_roots():
    def again(tree: WorkingTree, snapshot: Snapshot) -> WorkingTree:
        assert tree.snapshot().name == snapshot.name
        return tree

    assert roots_with(after_snapshot=again) == roots_with()


def test_root_hashes_match_their_golden_values():
    """Replicas with different roots cannot run together, so changing these values needs a new execution version."""
    mixed = {b"%d" % (i * 7919 % 3001): bytes(i % 9 * 64 + i % 2) for i in range(1500)}
    first = snapshot_of(mixed | content_of(100))
    second = changed(first, {b"%d" % i: None if i % 3 else b"new" for i in range(1000, 2000)})
    assert height_of(second) >= 2
    assert snapshot_of({}).root.hex() == "b885a9b3339696aace5d3852b73cae9bb4b99175a4e97ba944a20fa1aa912c75"
    assert second.root.hex() == "998be0933088a50335f245e88a728e1a068eca353debb07a9d751a8515065955"


def test_a_deleted_key_does_not_stay_as_a_separator():
    groups = [b"%03d" % number for number in range(60)]
    long_keys = [group + b"x" * 2000 + bytes((number,)) for group in groups for number in range(7)]
    full = snapshot_of(dict.fromkeys([*long_keys, *(group + b"y" for group in groups)], b""))
    sparse = changed(full, dict.fromkeys(long_keys))
    check_structure(sparse)
    assert not any(b"xx" in block for block in sparse.export())


@pytest.mark.parametrize("last", [b"4", b"", b"longer", LONG, None])
def test_coalescing_writes_to_a_hot_key_does_not_change_the_root(last):
    roots = []
    for left in (0, 1000):
        tree = WorkingTree(Blocks())
        for value in (b"1", b"2", b"3", last):
            write(tree, {b"hot": value})
            tree.store_nodes(left)
            assert tree.get(b"hot") == dict(tree.items()).get(b"hot") == value
        roots.append(tree.snapshot().root)
    assert roots[0] == roots[1]


def tree_of_tiny_leaves(count: int) -> WorkingTree:
    """Return a tree with long keys elsewhere and about `count` changed leaves of one short record each."""
    tree = WorkingTree(Blocks())
    write(tree, {b"z%d" % number + bytes(600): b"" for number in range(300)})
    write(tree, {key(number): bytes(500) for number in range(4 * count)})
    write(tree, {key(number): None for number in range(4 * count) if number % 4})
    tree.snapshot()
    write(tree, {key(number): b"" for number in range(0, 4 * count, 4)})
    return tree


def test_tiny_changed_leaves_have_a_small_estimated_disk_cost():
    """They used to count as 32 KiB each, so a tenant could make all replicas trim their journals."""
    assert tree_of_tiny_leaves(500).unstored_bytes < 500 * 4096


def test_the_number_of_changed_nodes_is_bounded_however_small_they_are(monkeypatch):
    monkeypatch.setattr(working_tree, "CHANGED_NODES_MAX", 100)
    monkeypatch.setattr(working_tree, "_BORROWED_AHEAD_BYTES", 10_000)
    assert len(tree_of_tiny_leaves(500)._changed) <= 110


def test_the_hashing_budget_counts_a_dense_leaf_as_several_nodes():
    tree = WorkingTree(Blocks())
    write(tree, {b"%04d" % number: b"" for number in range(5000)})
    tree.store_nodes(len(tree._changed))
    assert tree.changed_bytes < 0.6 * 5000 * 220


def tree_with_full_memory(monkeypatch) -> WorkingTree:
    """Return a tree of several hundred leaves, with as many changed leaves as its memory limit allows."""
    monkeypatch.setattr(working_tree, "CHANGED_NODES_MAX", 100)
    tree = WorkingTree(Blocks())
    write(tree, {key(number): bytes(500) for number in range(4000)})
    tree.snapshot()
    write(tree, {key(number): b"a" * 500 for number in range(0, 2000, 4)})
    return tree


def test_a_newly_changed_leaf_is_written_through_when_memory_is_full(monkeypatch):
    tree = tree_with_full_memory(monkeypatch)
    before = [node for node in tree._changed if not node.height]
    write(tree, {key(number): b"b" * 500 for number in range(3000, 3200, 10)})
    after = [node for node in tree._changed if not node.height]
    assert len(set(after) - set(before)) <= 1


@pytest.mark.parametrize("has_room", [True, False])
def test_a_written_through_leaf_is_cached_only_if_memory_is_free(monkeypatch, has_room: bool):
    tree = tree_with_full_memory(monkeypatch)
    if not has_room:
        monkeypatch.setattr("bft.state.blocks.CACHE_BYTES_MAX", tree.blocks._cached_bytes + tree.blocks._lent_bytes)
    leaf = tree._leaf_for(key(3000))
    tree.put(key(3000), b"b" * 500)
    assert leaf not in tree._changed
    assert (tree._leaf_for(key(3000)) is leaf) == has_room


def test_a_hot_leaf_stays_in_memory_even_when_memory_is_full(monkeypatch):
    tree = tree_with_full_memory(monkeypatch)
    for number in range(40):
        tree.put(key(3000), b"%500d" % number)
    assert tree._leaf_for(key(3000)) in tree._changed


@pytest.mark.parametrize("seed", range(4))
def test_the_root_does_not_depend_on_which_leaves_stay_in_memory(seed, monkeypatch):
    roots = []
    for nodes_max in (3, 20, 10_000):
        monkeypatch.setattr(working_tree, "CHANGED_NODES_MAX", nodes_max)
        chance = random.Random(seed)
        tree = WorkingTree(Blocks())
        for _ in range(3000):
            value = chance.choice((None, *(chance.randbytes(length) for length in (0, 200, 200, 200, 600))))
            write(tree, {key(chance.randrange(600)): value})
            if chance.random() < 0.002:
                tree.snapshot()
        roots.append(tree.snapshot().root)
    assert len(set(roots)) == 1
