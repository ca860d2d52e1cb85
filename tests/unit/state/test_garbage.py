"""The garbage collector deletes exactly the blocks that no kept snapshot holds."""

import random
from itertools import permutations

import pytest

from bft.state import garbage
from bft.state.blocks import Blocks
from bft.state.nodes import NAME_BYTES, generation_of, name_of
from bft.state.store import Store
from tests.helpers.seeds import some_of
from tests.unit.state.trees import LONG, content_of, key, operate, reachable, stored


def collect_all(store: Store) -> set[bytes]:
    for _ in range(100):
        store.collect_garbage()
    return stored(store.blocks)


@pytest.mark.parametrize("seed", some_of(6))
def test_garbage_collection_keeps_exactly_the_blocks_of_retained_snapshots(seed):
    chance, store = random.Random(seed), Store()
    for seq in range(25):
        for _ in range(chance.randrange(4)):
            values = chance.choice(([None], [None, b"1", b"2", LONG, LONG + b"2"]))
            start = chance.randrange(80)
            operate(store, {key(i): chance.choice(values) for i in range(start, start + chance.choice((1, 40)))})
            store.hash_ahead(chance.choice((0, 9)))
            store.collect_garbage()
        store.pinned[seq] = latest = store.checkpoint()
        if chance.random() < 0.2:
            store.saved = latest
        store.pinned = {at: each for at, each in store.pinned.items() if chance.random() < 0.75}
        kept = reachable(latest, *store.pinned.values(), store.saved or latest)
        if seq % 3 == 0:
            assert collect_all(store) == kept


@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
def test_snapshots_can_be_released_in_any_order(order):
    store = Store()
    for seq, count in enumerate((40, 10, 20, 30)):
        operate(store, {key(i): LONG + b"%d" % seq for i in range(count)})
        store.pinned[seq] = store.checkpoint()
    for seq in order:
        del store.pinned[seq]
        assert collect_all(store) == reachable(*store.pinned.values())


@pytest.mark.parametrize("checkpoints", [(), (0,), (1,), (0, 1)], ids=str)
@pytest.mark.parametrize("between", [None, b"short", LONG + b"2"], ids=["deleted", "short", "long"])
def test_a_dropped_block_is_not_collected_if_it_is_written_again(checkpoints, between):
    store = Store()
    for step, value in enumerate((LONG, between, LONG)):
        operate(store, {b"k": value})
        store.digest()
        if step in checkpoints:
            store.checkpoint()
    latest = store.checkpoint()
    assert collect_all(store) == reachable(latest)


def test_garbage_collection_keeps_up_with_a_heavy_overwrite_load():
    store = Store()
    for turn in range(8):
        operate(store, {b"%d" % i: LONG + b"%d" % turn for i in range(300)})
        latest = store.checkpoint()
        store.collect_garbage()
        assert stored(store.blocks) == reachable(latest)


def test_a_released_snapshot_is_collected_incrementally():
    store = Store()
    operate(store, {b"%d" % i: LONG for i in range(1000)})
    store.pinned[1] = store.checkpoint()
    operate(store, {b"%d" % i: None for i in range(1000)})
    store.checkpoint()
    before = collect_all(store)
    store.pinned.clear()
    store.collect_garbage()
    assert 0 < len(before - stored(store.blocks)) <= 100
    assert len(collect_all(store)) == 1


def test_garbage_beyond_the_memory_limit_is_left_to_the_scrub(monkeypatch):
    monkeypatch.setattr(garbage, "WAITING_BYTES_MAX", 400)
    store = Store()
    operate(store, content_of(100))
    store.checkpoint()
    operate(store, dict.fromkeys(content_of(100)))
    latest = store.checkpoint()
    assert 5 <= len(stored(store.blocks)) - len(collect_all(store)) <= 10
    assert store.left_to_scrub == len(stored(store.blocks) - reachable(latest))
    store.scrub().advance(1 << 30)
    assert stored(store.blocks) == reachable(latest)


def test_the_longest_garbage_list_is_truncated_at_the_shared_memory_limit(monkeypatch):
    monkeypatch.setattr(garbage, "WAITING_BYTES_MAX", 100 * NAME_BYTES)
    collector = garbage.GarbageCollector(blocks := Blocks())
    for generation, count in ((1, 90), (2, 20)):
        for number in range(count):
            blocks.write(name := name_of(generation, number.to_bytes(32)), b"")
            collector.on_drop(name, generation + 1)
    collector.collect(kept={1, 2})
    for _ in range(3):
        collector.collect(kept=set())
    assert [generation_of(name) for name in stored(blocks)] == [1] * 45


def test_a_dropped_block_is_kept_if_the_adopted_state_uses_it():
    store = Store()
    operate(store, content_of(50))
    first = store.checkpoint()
    operate(store, {key(0): None})
    store.load(first)
    operate(store, {key(98): None})
    latest = store.checkpoint()
    assert collect_all(store) >= reachable(latest)
