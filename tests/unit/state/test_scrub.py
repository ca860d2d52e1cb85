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


def test_a_slice_is_bounded_and_always_gets_on(store):
    assert slices_of(store.scrub(), 1) == len(stored(store.blocks)) + 1


def test_a_pass_ends_without_alarm_although_more_blocks_are_written_and_deleted_than_it_visits(store):
    scrub = store.scrub()
    for i in range(len(stored(store.blocks)) + 1):
        scrub.advance(1)
        operate(store, {key(2 * i): LONG, key(1000 + i): LONG})
        store.checkpoint()
        store.collect_garbage()
    assert scrub.done
    assert store.latest.is_complete()


@pytest.mark.parametrize("kind", KINDS)
def test_a_block_that_changed_before_the_checksum_was_made_is_found(store, kind):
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
def test_a_pass_does_not_end_without_alarm_after_a_key_has_changed(store, kind):
    name = names_of_kind(store.latest, kind)[0]
    store.blocks.store.put(name, store.blocks.read(name).replace(b"kk", b"kK", 1))
    with pytest.raises(StateDamage):
        slices_of(store.scrub())


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("at", [0, -1])
def test_a_lost_block_is_found(store, kind, at):
    lost = names_of_kind(store.latest, kind)[at]
    store.blocks.store.delete(lost)
    with pytest.raises(StateDamage, match=f"{lost.hex()} is missing"):
        slices_of(store.scrub())


def test_the_loss_of_all_blocks_is_found(store):
    for name in stored(store.blocks):
        store.blocks.store.delete(name)
    with pytest.raises(StateDamage, match="is missing"):
        slices_of(store.scrub())


def test_a_value_that_changed_in_the_cache_is_not_read_after_the_next_pass_has_begun(store):
    leaf, places = next(store.latest.runs(application_key(key(2)), None))
    leaf.values[places[0]] = b"changed"
    store.scrub()
    assert store.application.get(key(2)) == b"value-1;"


def test_a_pass_deletes_the_blocks_that_no_kept_snapshot_holds(store):
    snapshots = []
    for i in range(4):
        operate(store, {key(10 * i): LONG, key(100): b"%d" % i})
        snapshots.append(store.checkpoint())
    store.saved, store.pinned = snapshots[0], {2: snapshots[2]}
    before, kept = stored(store.blocks), reachable(snapshots[0], *snapshots[2:])
    slices_of(scrub := store.scrub())
    assert stored(store.blocks) == kept
    assert scrub.unheld == len(before - kept) > 0


def test_a_pass_deletes_no_block_of_the_working_tree(store):
    operate(store, {key(i): LONG for i in range(50)})
    store.digest()
    slices_of(store.scrub())
    assert store.checkpoint().is_complete()


def test_a_pass_deletes_no_block_of_a_working_tree_that_has_no_snapshot_yet():
    store = Store()
    operate(store, content_of(20))
    slices_of(store.scrub())
    assert store.checkpoint().is_complete()


def test_a_pass_deletes_no_block_of_the_working_tree_after_an_older_state_was_adopted(store):
    older = store.latest
    operate(store, {key(0): None})
    store.checkpoint()
    scrub = store.scrub()
    store.load(older)
    operate(store, {key(1): LONG})
    slices_of(scrub)
    assert store.checkpoint().is_complete()


def test_a_pass_deletes_no_block_that_a_state_transfer_has_received(store):
    source = snapshot_of(content_of(30))  # the same generation, as in a repair
    sync = StateSync(source.root, store.remnants)
    received: set[bytes] = set()
    while names := sync.missing(3, ANY_BYTES):
        assert received.isdisjoint(names)
        received.update(names)
        assert all(sync.accept(name, answer_for(source, name) or b"") for name in names)
        slices_of(store.scrub())
    assert sync.result().is_complete()
