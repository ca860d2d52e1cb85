"""Two key spaces under one root: what the root depends on, and the adoption of another state."""

from collections.abc import Callable

import pytest

from bft.state.store import Store
from bft.state.tree_keys import application_key, system_key
from tests.unit.state.trees import LONG, content_of, copy_of, key, operate, snapshot_of

Changes = dict[bytes, bytes | None]


def roots_with(execute: Callable[[Store, Changes], object] = operate, *, restarts: bool = False) -> list[bytes]:
    store, roots = Store(), []
    for turn in range(12):
        execute(store, {key(i * 37 % 101): (None, b"%d" % turn, LONG)[(i + turn) % 3] for i in range(turn, 6 * turn)})
        store.system.set(b"record-%d" % (turn % 5), b"%d" % turn)
        if turn % 3 == 2:
            roots.append((snapshot := store.checkpoint()).root)
            if restarts:
                store = Store()
                store.load(copy_of(snapshot, store.blocks))
    return roots


# --- the root


def test_the_root_is_independent_of_the_write_order_within_an_operation():
    assert roots_with(lambda store, changes: operate(store, dict(reversed(changes.items())))) == roots_with()


def test_the_root_is_unaffected_by_temporary_writes_within_an_operation():
    def execute(store: Store, changes: Changes) -> None:
        space = store.application
        space.begin()
        for i in range(200, 230):
            space.put(key(i), LONG)
            space.delete(key(i))
        for each, value in changes.items():
            space.put(each, LONG if value is None else value)
            if value is None:
                space.delete(each)
        space.commit()

    assert roots_with(execute) == roots_with()


def test_the_root_does_not_depend_on_operations_that_were_rolled_back():
    def execute(store: Store, changes: Changes) -> None:
        operate(store, {key(i): LONG if i % 2 else None for i in range(150)}, fails=True)
        operate(store, changes)

    assert roots_with(execute) == roots_with()


@pytest.mark.parametrize(
    "upkeep",
    [Store.digest, Store.collect_garbage, lambda store: store.hash_ahead(0), lambda s: s.scrub().advance(1 << 30)],
    ids=["digest", "garbage", "hashing ahead", "scrub"],
)
def test_the_root_does_not_depend_on_background_maintenance(upkeep):
    def execute(store: Store, changes: Changes) -> None:
        upkeep(store)
        operate(store, changes)
        upkeep(store)

    assert roots_with(execute) == roots_with()


def test_computing_a_digest_does_not_flush_system_records_to_the_tree():
    def root_after(look: Callable[[Store], object]) -> bytes:
        store = Store()
        store.checkpoint()
        store.system.set(b"record", b"for a moment")
        look(store)
        store.system.set(b"record", None)
        return store.checkpoint().root

    assert root_after(Store.digest) == Store().checkpoint().root


def test_the_root_does_not_depend_on_restarts():
    assert roots_with(restarts=True) == roots_with()


def test_the_digest_changes_with_writes_and_equals_the_root_at_a_checkpoint():
    store = Store()
    store.system.set(b"record", b"0")
    digests = [store.checkpoint().root]
    assert store.digest() == digests[0]
    operate(store, {b"k": b"value"})
    digests.append(store.digest())
    for value in (b"1", b"", None):
        store.system.set(b"record", value)
        digests.append(store.digest())
    assert len(set(digests)) == len(digests)


# --- the two key spaces


def test_service_keys_cannot_collide_with_system_records():
    store = Store()
    store.system.set(b"record", b"of the framework")
    store.checkpoint()
    operate(store, {b"record": b"1", system_key(b"record"): b"2", b"\xff" * 9: b"3"})
    assert [value for _, value in store.application.range()] == [b"1", b"2", b"3"]
    assert list(store.system.range()) == [(b"record", b"of the framework")]


# --- another state


def test_loading_a_state_replaces_the_contents_and_the_size():
    source, store = Store((b"free",)), Store((b"free",))
    operate(source, content_of(50) | {b"free/1": LONG})
    operate(store, {b"other": b"value"})
    store.system.set(b"record", b"not in the tree yet")
    store.load(copy_of(source.checkpoint(), store.blocks))
    assert list(store.application.range()) == list(source.application.range())
    assert (store.application.size, store.digest()) == (source.application.size, source.digest())


@pytest.mark.parametrize("stray", [b"", b"b", b"z"])
def test_loading_a_state_with_an_unknown_key_space_fails_without_effect(stray):
    store = Store()
    operate(store, {b"k": b"value"})
    with pytest.raises(ValueError, match="no key space"):
        store.load(snapshot_of({application_key(b"k"): b"other", stray: b""}, store.blocks))
    assert (store.application.get(b"k"), store.latest) == (b"value", None)


def test_loading_a_state_releases_the_checkpoints_of_later_generations():
    store = Store()
    for seq in range(3):
        operate(store, {b"k": b"%d" % seq})
        store.pinned[seq] = store.checkpoint()
    store.load(store.pinned[1])
    assert list(store.pinned) == [0, 1]


def test_a_digest_hashes_a_system_record_only_once(monkeypatch):
    store, hashed = Store(), []

    def outline(key: bytes, value: bytes) -> bytes:
        hashed.append(value)
        return key + value

    monkeypatch.setattr("bft.state.store.record_outline", outline)
    for value in (b"1", b"2"):
        store.system.set(b"session", value)
        assert store.digest() == store.digest()
    assert hashed == [b"1", b"2"]
