"""The store and its tree against a plain dictionary, under whatever order of operations hypothesis finds."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from bft.state.blocks import Blocks
from bft.state.merkle_proof import verify_proof
from bft.state.snapshot import Snapshot
from bft.state.store import Store
from bft.state.transfer import answer_for
from bft.state.working_tree import WorkingTree
from tests.unit.state.trees import (
    ANY_BYTES,
    LONG,
    changed,
    check_structure,
    copy_of,
    snapshot_of,
    sync_of,
    write,
)

Changes = dict[bytes, bytes | None]

# Few enough keys to collide often.  Some keys are prefixes of others, and long keys make a tree of several levels.
PREFIXES = st.sampled_from([b"", b"\x00" * 700, b"\xff" * 4094])
NUMBERS = st.integers(0, 99)
KEYS = st.builds(lambda prefix, number: prefix + b"%d" % number, PREFIXES, NUMBERS)
VALUES = st.binary(max_size=3) | st.sampled_from([bytes(512), bytes(513), LONG])


@st.composite
def runs(draw: st.DrawFn) -> Changes:
    """One value, or None, for a run of keys, in ascending or descending order."""
    prefix, value, first, last = draw(PREFIXES), draw(VALUES | st.none()), draw(NUMBERS), draw(NUMBERS)
    return {prefix + b"%d" % number: value for number in range(first, last, 1 if first < last else -1)}


HISTORIES = st.lists(runs(), max_size=6)


def applied(content: dict[bytes, bytes], changes: Changes) -> dict[bytes, bytes]:
    return {key: value for key, value in (content | changes).items() if value is not None}


def after(history: list[Changes], base: Snapshot | None = None) -> Snapshot:
    snapshot = base or snapshot_of({})
    for changes in history:
        snapshot = changed(snapshot, changes)
    return snapshot


@given(st.lists(st.tuples(runs(), st.integers(0, 30), st.booleans()), max_size=8), KEYS, KEYS)
def test_a_working_tree_behaves_like_a_sorted_dictionary(steps, one_key, other_key):
    tree, (low, high) = WorkingTree(Blocks()), sorted((one_key, other_key))
    model: dict[bytes, bytes] = {}
    for changes, unstored, takes_snapshot in steps:
        write(tree, changes)
        tree.store_nodes(unstored)
        model = applied(model, changes)
        inside = sorted(key for key in model if low <= key < high)
        assert list(tree.items()) == sorted(model.items())
        assert tree.get(low) == model.get(low)
        assert [key for key, _ in tree.items(low, high)] == inside
        assert [leaf.keys[at] for leaf, run in tree.runs(low, high, reverse=True) for at in run] == inside[::-1]
        assert tree.usage(low, high) == (sum(len(key) + len(model[key]) for key in inside), len(inside))
        if takes_snapshot:
            check_structure(tree.snapshot())
    write(tree, dict.fromkeys(model))
    assert len(list(tree.snapshot().export())) == 1
    assert list(tree.items()) == []


@given(st.lists(st.tuples(runs(), runs(), st.integers(0, 30)), max_size=4))
def test_the_root_is_independent_of_flushes_caches_and_restarts(steps):
    steady, disturbed = WorkingTree(Blocks()), WorkingTree(Blocks())
    for first, second, unstored in steps:
        for changes in (first, second):
            write(steady, changes)
            write(disturbed, changes)
            disturbed.store_nodes(unstored)
            disturbed.blocks.clear_cache()
        copy = copy_of(disturbed.snapshot())
        assert copy.name == steady.snapshot().name
        disturbed = WorkingTree(copy.blocks, copy)


@given(HISTORIES, HISTORIES, st.booleans())
def test_a_snapshot_diff_reports_exactly_the_new_and_changed_keys(old, new, related):
    before = after(old)
    later = after(new, before if related else None)
    content, other = dict(later.items()), dict(before.items())
    assert list(later.keys_differing_in(before)) == [key for key in content if other.get(key) != content[key]]
    assert content == other or later.root != before.root


@given(HISTORIES, HISTORIES, st.data())
def test_a_snapshot_diff_can_be_limited_to_a_key_range(old, new, data):
    before = after(old)
    later = after(new, before)
    bounds = st.sampled_from([b"", *dict(before.items()), *dict(later.items())])
    low = data.draw(bounds)
    high = data.draw(bounds)
    expected = [key for key in later.keys_differing_in(before) if low <= key < high]
    assert list(later.keys_differing_in(before, low, high)) == expected


@given(HISTORIES, KEYS, KEYS)
def test_a_proof_only_ever_verifies_to_the_true_value(history, key, other):
    snapshot = after(history)
    proof = snapshot.prove(key)
    assert verify_proof(snapshot.root, key, proof) == snapshot.get(key)
    try:
        shown = verify_proof(snapshot.root, other, proof)
    except ValueError:
        return
    assert shown == snapshot.get(other)


@given(HISTORIES, HISTORIES, st.booleans(), st.randoms(use_true_random=True))
def test_a_sync_yields_the_certified_state_despite_a_lying_source(old, new, related, rng):
    older = after(old)
    source = after(new, copy_of(older) if related else None)
    sync = sync_of(source.root, older.blocks, older)
    everything = list(source.export())
    while names := sync.missing(rng.randrange(1, 9), ANY_BYTES):
        for name in names:
            right = answer_for(source, name)
            block = rng.choice((right, rng.choice(everything), rng.randbytes(rng.randrange(80))))
            assert sync.accept(name, block) == (block == right)
        sync.requeue(names)
    assert list(sync.result().export()) == everything


@given(HISTORIES, HISTORIES, runs(), st.integers(0, 30))
def test_a_sync_whose_target_moves_yields_the_last_target(old, new, changes, served):
    older, first = after(old), after(new)
    second = changed(first, changes)
    sync = sync_of(first.root, older.blocks, older)
    for _ in range(served):
        for name in sync.missing(1, ANY_BYTES):
            assert sync.accept(name, answer_for(first, name) or b"")
    sync = sync.towards(second.root)
    while names := sync.missing(5, ANY_BYTES):
        for name in names:
            assert sync.accept(name, answer_for(second, name) or b"")
    assert list(sync.result().export()) == list(second.export())


FEW_KEYS = st.integers(0, 15).map(lambda i: b"%d" % i)  # so that operations collide on the same key


class KeySpaceAgainstDict(RuleBasedStateMachine):
    """Puts, deletes, ranges, failed operations and checkpoints, in any order, leave what a dictionary would hold."""

    def __init__(self) -> None:
        super().__init__()
        self.store = Store()
        self.space = self.store.application
        self.model: dict[bytes, bytes] = {}
        self.before: dict[bytes, bytes] | None = None  # the content that a rollback restores; None: no operation open

    @precondition(lambda self: self.before is None)
    @rule()
    def begin(self) -> None:
        self.space.begin()
        self.before = dict(self.model)

    @precondition(lambda self: self.before is not None)
    @rule(key=FEW_KEYS, value=VALUES)
    def put(self, key: bytes, value: bytes) -> None:
        self.space.put(key, value)
        self.model[key] = value

    @precondition(lambda self: self.before is not None)
    @rule(data=st.data())
    def delete(self, data: st.DataObject) -> None:
        key = data.draw(st.sampled_from(sorted(self.model)) | FEW_KEYS if self.model else FEW_KEYS)
        assert self.space.delete(key) == (self.model.pop(key, None) is not None)

    @precondition(lambda self: self.before is not None)
    @rule()
    def commit(self) -> None:
        self.space.commit()
        self.before = None

    @precondition(lambda self: self.before is not None)
    @rule()
    def rollback(self) -> None:
        self.space.rollback()
        self.model, self.before = self.before or {}, None

    @precondition(lambda self: self.before is None)
    @rule(key=FEW_KEYS, value=st.none() | VALUES)
    def set(self, key: bytes, value: bytes | None) -> None:
        self.space.set(key, value)
        self.space.commit()
        self.model.pop(key, None)
        if value is not None:
            self.model[key] = value

    @rule(start=FEW_KEYS, end=st.none() | FEW_KEYS, limit=st.none() | st.integers(0, 9), reverse=st.booleans())
    def range(self, start: bytes, end: bytes | None, limit: int | None, reverse: bool) -> None:
        inside = sorted(item for item in self.model.items() if item[0] >= start and (end is None or item[0] < end))
        expected = inside[::-1] if reverse else inside
        assert list(self.space.range(start, end, limit=limit, reverse=reverse)) == expected[:limit]

    @rule(start=FEW_KEYS, end=st.none() | FEW_KEYS)
    def count(self, start: bytes, end: bytes | None) -> None:
        assert self.space.count(start, end)[0] == sum(key >= start and (end is None or key < end) for key in self.model)

    @precondition(lambda self: self.before is None)
    @rule()
    def checkpoint(self) -> None:
        content = {b"a" + key: value for key, value in self.model.items()}
        assert dict(self.store.checkpoint().items()) == content

    @invariant()
    def every_key_reads_as_in_the_model(self) -> None:
        self.space.work = 0
        assert all(self.space.get(key) == value for key, value in self.model.items())
        assert dict(self.space.range()) == self.model


KeySpaceAgainstDict.TestCase.settings = settings(stateful_step_count=60)
test_a_key_space_behaves_as_a_dictionary = pytest.mark.timeout(60)(KeySpaceAgainstDict.TestCase)
