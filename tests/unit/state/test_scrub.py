"""The scrub finds blocks that changed or were lost, and deletes only blocks that no snapshot holds."""

import pytest

from bft.state.blocks import StateDamage
from bft.state.nodes import decode_node, encode_node
from bft.state.scrub import Scrub
from bft.state.store import Store
from bft.state.transfer import StateSync, answer_for
from bft.state.tree_keys import application_key
from tests.unit.state.trees import (
    ANY_BYTES,
    KINDS,
    LONG,
    content_of,
    key,
    names_of_kind,
    operate,
    reachable,
    snapshot_of,
    stored,
)


@pytest.fixture
def store():
    store = Store()
    operate(store, content_of(100))
    store.checkpoint()
    return store


def slices_of(scrub: Scrub, bytes_max: int = 1000) -> int:
    slices = 0
    while not scrub.done:
        scrub.advance(bytes_max)
        slices += 1
    return slices


def test_a_scrub_with_a_minimal_budget_visits_one_block_per_step(store):
    assert slices_of(store.scrub(), 1) == len(stored(store.blocks)) + 1


def test_a_scrub_finishes_cleanly_under_heavy_concurrent_writes(store):
    scrub = store.scrub()
    for i in range(len(stored(store.blocks)) + 1):
        scrub.advance(1)
        operate(store, {key(2 * i): LONG, key(1000 + i): LONG})
        store.checkpoint()
        store.collect_garbage()
    assert scrub.done
    assert store.latest.is_complete()


@pytest.mark.parametrize("kind", KINDS)
def test_the_scrub_detects_a_block_that_does_not_match_its_hash(store, kind):
    name = names_of_kind(store.latest, kind)[0]
    block = store.blocks.read(name)
    if kind == "record":
        block = block[:-1] + b"?"
    else:
        node = decode_node(block)
        node.sizes[0] += 1
        block = encode_node(node)[1]
    store.blocks.store.put(name, block)
    with pytest.raises(StateDamage, match=f"{name.hex()} does not match its hash"):
        slices_of(store.scrub())


@pytest.mark.parametrize("kind", KINDS)
def test_the_scrub_detects_a_corrupted_key(store, kind):
    name = names_of_kind(store.latest, kind)[0]
    store.blocks.store.put(name, store.blocks.read(name).replace(b"kk", b"kK", 1))
    with pytest.raises(StateDamage):
        slices_of(store.scrub())


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("at", [0, -1])
def test_the_scrub_detects_a_missing_block(store, kind, at):
    lost = names_of_kind(store.latest, kind)[at]
    store.blocks.store.delete(lost)
    with pytest.raises(StateDamage, match=f"{lost.hex()} is missing"):
        slices_of(store.scrub())


def test_the_scrub_detects_the_loss_of_all_blocks(store):
    for name in stored(store.blocks):
        store.blocks.store.delete(name)
    with pytest.raises(StateDamage, match="is missing"):
        slices_of(store.scrub())


def test_starting_a_scrub_discards_corrupted_cache_entries(store):
    leaf, places = next(store.latest.runs(application_key(key(2)), None))
    leaf.values[places[0]] = b"changed"
    store.scrub()
    assert store.application.get(key(2)) == b"value-1;"


def test_the_scrub_deletes_blocks_outside_all_retained_snapshots(store):
    snapshots = []
    for i in range(4):
        operate(store, {key(10 * i): LONG, key(100): b"%d" % i})
        snapshots.append(store.checkpoint())
    store.saved, store.pinned = snapshots[0], {2: snapshots[2]}
    before, kept = stored(store.blocks), reachable(snapshots[0], *snapshots[2:])
    slices_of(scrub := store.scrub())
    assert stored(store.blocks) == kept
    assert scrub.unheld == len(before - kept) > 0


def test_the_scrub_keeps_the_blocks_of_the_working_tree(store):
    operate(store, {key(i): LONG for i in range(50)})
    store.digest()
    slices_of(store.scrub())
    assert store.checkpoint().is_complete()


def test_the_scrub_keeps_working_tree_blocks_before_the_first_snapshot():
    store = Store()
    operate(store, content_of(20))
    slices_of(store.scrub())
    assert store.checkpoint().is_complete()


def test_the_scrub_keeps_working_tree_blocks_after_loading_an_older_state(store):
    older = store.latest
    operate(store, {key(0): None})
    store.checkpoint()
    scrub = store.scrub()
    store.load(older)
    operate(store, {key(1): LONG})
    slices_of(scrub)
    assert store.checkpoint().is_complete()


def test_the_scrub_keeps_blocks_received_by_a_state_transfer(store):
    source = snapshot_of(content_of(30))  # the same generation, as in a repair
    sync = StateSync(source.root, store.remnants)
    received: set[bytes] = set()
    while names := sync.missing(3, ANY_BYTES):
        assert received.isdisjoint(names)
        received.update(names)
        assert all(sync.accept(name, answer_for(source, name) or b"") for name in names)
        slices_of(store.scrub())
    assert sync.result().is_complete()
