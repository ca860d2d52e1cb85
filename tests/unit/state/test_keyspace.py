"""A key space buffers writes in front of the tree and counts the work of each operation."""

import pytest

from bft.protocol.rules.limits import STORE_KEY_BYTES_MAX, STORE_VALUE_BYTES_MAX
from bft.service import ApplicationError
from bft.state.keyspace import KeySpace
from bft.state.store import Store
from tests.unit.state.trees import LONG, content_of, copy_of, key, operate


@pytest.fixture
def space():
    """An open operation on the keys b, d, f and h."""
    store = Store()
    operate(store, dict.fromkeys((b"b", b"d", b"f", b"h"), b"old"))
    store.application.begin()
    return store.application


@pytest.mark.parametrize("reverse", [False, True])
def test_a_range_shows_the_writes_of_the_open_operation(space, reverse):
    space.put(b"e", b"new")
    space.put(b"z", b"new")
    list(space.range())
    space.put(b"a", b"new")
    space.put(b"d", b"new")
    space.delete(b"f")
    expected = [(b"a", b"new"), (b"b", b"old"), (b"d", b"new"), (b"e", b"new"), (b"h", b"old")]
    assert list(space.range(b"a", b"z", reverse=reverse)) == sorted(expected, reverse=reverse)


def test_a_deleted_key_does_not_count_towards_the_range_limit(space):
    space.delete(b"b")
    assert [each for each, _ in space.range(limit=2)] == [b"d", b"f"]


def test_a_running_range_shows_changed_values_and_skips_deleted_and_new_keys(space):
    records = space.range()
    assert next(records) == (b"b", b"old")
    space.put(b"c", b"new")
    space.delete(b"d")
    space.put(b"f", b"new")
    assert list(records) == [(b"f", b"new"), (b"h", b"old")]


def test_an_operation_can_delete_a_large_range_while_iterating_over_it():
    store = Store()
    operate(store, content_of(100))
    space = store.application
    space.begin()
    assert [each for each, _ in space.range() if space.delete(each)] == list(content_of(100))
    space.commit()
    assert (list(space.range()), space.size) == ([], 0)


def test_a_rollback_restores_content_and_size(space):
    before = list(space.range()), space.size
    space.put(b"a", LONG)
    space.put(b"b", b"new")
    space.delete(b"d")
    list(space.range())
    space.rollback()
    assert (list(space.range()), space.size) == before


def test_a_read_after_a_commit_sees_the_committed_value(space):
    space.put(b"b", space.get(b"b") + b"er")
    space.commit()
    assert space.get(b"b") == b"older"


def test_a_count_includes_uncommitted_writes(space):
    space.put(b"c", b"new")
    space.put(b"d", b"longer")
    space.delete(b"f")
    space.put(b"g", b"gone")
    space.delete(b"g")
    space.put(b"z", b"outside")
    counted = space.count(b"c", b"z"), space.count()
    assert (counted[0][0], counted[1]) == (3, (5, space.size))
    space.commit()
    assert (space.count(b"c", b"z"), space.count()) == counted


def test_an_inverted_range_has_a_count_of_zero(space):
    assert space.count(b"h", b"b") == (0, 0)


def test_a_count_costs_the_same_for_any_range():
    store = Store()
    operate(store, content_of(100))
    space, costs = store.application, set()
    for end in (key(1), None):
        space.work = 0
        space.count(end=end)
        costs.add(space.work)
    assert len(costs) == 1


@pytest.mark.parametrize("value", [b"new", LONG])
def test_an_overridden_value_size_survives_a_restart(value):
    plain, store, restarted = Store(), Store(), Store()
    operate(plain, {b"k": bytes(9000)})
    store.application.begin()
    store.application.put(b"k", value, counts_as=9000)
    store.application.commit()
    restarted.load(copy_of(store.checkpoint(), restarted.blocks))
    for each in (store, restarted):
        assert (each.application.size, each.application.count()) == (plain.application.size, plain.application.count())
        assert each.application.get(b"k") == value
        operate(each, {b"k": None})
        assert each.application.size == 0


@pytest.mark.parametrize("size", [-1, STORE_VALUE_BYTES_MAX + 1, 1.5, True])
def test_an_invalid_size_override_is_rejected(space, size):
    with pytest.raises(ValueError, match="counts as"):
        space.put(b"k", b"", counts_as=size)


def test_a_long_key_costs_more_work_than_a_short_key(space):
    space.work = 0
    space.put(b"k", b"")
    short, space.work = space.work, 0
    space.put(bytes(STORE_KEY_BYTES_MAX), b"")
    assert space.work > short + STORE_KEY_BYTES_MAX // 4


def test_writing_outside_an_operation_raises(space):
    space.commit()
    with pytest.raises(RuntimeError, match="during `apply` only"):
        space.put(b"k", b"")
    with pytest.raises(RuntimeError, match="during `apply` only"):
        space.delete(b"b")


@pytest.mark.parametrize(
    ("key_bytes", "value_bytes"), [(0, 0), (STORE_KEY_BYTES_MAX + 1, 0), (1, STORE_VALUE_BYTES_MAX + 1)]
)
def test_a_key_or_value_outside_the_limits_is_refused(space, key_bytes, value_bytes):
    with pytest.raises(ApplicationError, match=r"a (key|value) is"):
        space.put(bytes(key_bytes), bytes(value_bytes))


def test_a_range_is_charged_for_the_deleted_keys_that_it_skips(space):
    def work_of_range(end: bytes) -> int:
        space.work = 0
        assert list(space.range(end=end)) == []
        work: int = space.work
        return work

    for each in (b"b", b"d", b"f", b"h"):
        space.delete(each)
    assert work_of_range(b"z") > work_of_range(b"c") > work_of_range(b"a")


def test_the_call_that_exceeds_the_work_limit_raises(space):
    space.get(b"b")
    space.work_max = 2 * space.work
    space.get(b"b")
    with pytest.raises(ApplicationError, match="too much"):
        space.get(b"b")


def test_work_is_independent_of_caching_persistence_and_tree_shape():
    def work_in(space: KeySpace) -> int:
        space.begin()
        space.get(key(10))
        space.peek(key(20))
        space.put(key(20), b"new")
        space.delete(key(30))
        list(space.range(key(5), key(90)))
        space.rollback()
        return space.work

    store, restarted, other_shape = Store(), Store(), Store()
    content = content_of(100) | {key(20): bytes(20_000)}
    operate(store, content)
    unstored = work_in(store.application)
    restarted.load(copy_of(store.checkpoint(), restarted.blocks))
    store.application.get(key(10))
    for each in reversed(content):
        operate(other_shape, {each: content[each]})
    assert {work_in(each.application) for each in (store, restarted, other_shape)} == {unstored}
