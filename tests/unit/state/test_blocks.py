"""The node cache, and the recording of storage failures."""

import random

import pytest

from bft.state import blocks as blocks_module
from bft.state import working_tree
from bft.state.blocks import Blocks, MemoryBlockStore, StateDamage
from bft.state.working_tree import WorkingTree
from tests.unit.state.trees import CountingStore, content_of, key, names_of_kind, snapshot_of


def test_a_missing_block_raises_state_damage_as_a_base_exception():
    blocks = Blocks()
    with pytest.raises(StateDamage, match="abcd is missing") as raised:
        blocks.read(b"\xab\xcd")
    assert not isinstance(raised.value, Exception)
    assert blocks.failure is raised.value


def test_a_failed_write_is_remembered():
    class Failing(MemoryBlockStore):
        def put(self, name: bytes, content: bytes) -> None:
            raise OSError("failed")

    blocks = Blocks(Failing())
    with pytest.raises(OSError, match="failed") as raised:
        blocks.write(b"name", b"block")
    assert blocks.failure is raised.value


def test_a_full_cache_evicts_the_least_recently_used_node(monkeypatch):
    monkeypatch.setattr(blocks_module, "CACHE_BYTES_MAX", 30_000)
    blocks = Blocks(counted := CountingStore())
    hot, *others = names_of_kind(snapshot_of(content_of(100), blocks), "leaf")
    blocks.clear_cache()
    blocks.lend_memory(0)
    counted.reads = 0
    for name in others * 2:
        blocks.node(hot)
        blocks.node(name)
    assert counted.reads == 1 + 2 * len(others)


def test_a_node_taken_for_modification_is_removed_from_the_cache():
    snapshot = snapshot_of({b"k": b"value"})
    snapshot.blocks.node(snapshot.name)
    snapshot.blocks.take_node(snapshot.name).keys.clear()
    assert snapshot.blocks.node(snapshot.name).keys == [b"k"]


def test_the_in_memory_store_lists_block_names_in_order():
    store = MemoryBlockStore()
    for name in (b"d", b"a", b"c", b"b"):
        store.put(name, b"")
    assert (store.names(b"a", 2), store.names(b"d", 2)) == ([b"b", b"c"], [])


def test_a_failed_read_is_remembered(monkeypatch):
    blocks = Blocks()
    monkeypatch.setattr(blocks.store, "get", lambda _: 1 // 0)
    with pytest.raises(ZeroDivisionError) as raised:
        blocks.read(b"name")
    assert blocks.failure is raised.value


def test_an_undecodable_tree_node_raises_state_damage():
    blocks = Blocks()
    blocks.write(b"name", b"changed before the checksum was made")
    with pytest.raises(StateDamage, match="not a valid tree node"):
        blocks.node(b"name")


def test_the_cache_and_the_changed_nodes_share_one_budget(monkeypatch):
    base = snapshot_of({key(number): bytes(100) for number in range(20_000)})
    monkeypatch.setattr(blocks_module, "CACHE_BYTES_MAX", 4 << 20)
    monkeypatch.setattr(working_tree, "CHANGED_BYTES_MAX", 3 << 20)
    tree = WorkingTree(base.blocks, base)
    for number in random.Random(1).sample(range(20_000), 3000):
        tree.put(key(number), b"x" * 100)
        tree.get(key(19_999 - number))
        assert tree.changed_bytes + base.blocks._cached_bytes <= 4 << 20
    assert tree.changed_bytes > 2 << 20


def test_a_frequently_overwritten_leaf_is_written_only_once_per_snapshot():
    base = snapshot_of({key(number): bytes(100) for number in range(2000)}, Blocks(counted := CountingStore()))
    blocks = len(list(base.export()))
    base.blocks.clear_cache()
    tree = WorkingTree(base.blocks, base)
    counted.reads = counted.writes = 0
    for value in (b"x", b"y"):
        for number in random.Random(1).sample(range(2000), 2000):
            tree.put(key(number), value * 100)
        tree.snapshot()
    assert (counted.reads, counted.writes) == (blocks, 2 * blocks)
