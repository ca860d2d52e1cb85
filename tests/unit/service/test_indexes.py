"""A table maintains its indexes, supports paging, and is migrated in steps that are invisible to operations."""

from datetime import UTC
from decimal import Decimal
from textwrap import dedent
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bft.execution.replicated_state import ReplicatedState
from bft.protocol.parameters import SECOND
from bft.protocol.values.keys import sortable
from bft.service import ApplicationError
from bft.service.migration_progress import Progress, note_progress
from bft.testing import DeclarationsDiffer, ServiceHarness, check_declarations
from tests.unit.service.indexed import BY_TONS, DOUBLING, ROWS, Store, code, code_of
from tests.unit.service.versioned import release

# --- indexes

NUMBERS = st.integers() | st.decimals(allow_nan=False, allow_infinity=False)
SORTABLE = [st.text("\0\1a/ÿ😀"), st.binary(), NUMBERS, st.dates(), st.timedeltas(), st.uuids()]


@given(st.sampled_from([*SORTABLE, st.datetimes(timezones=st.just(UTC))]).flatmap(lambda each: st.tuples(*[each] * 4)))
def test_encoded_tuples_sort_in_the_same_order_as_the_tuples(values):
    one, other = values[:2], values[2:]
    encoded = [b"".join(map(sortable, each)) for each in (one, other)]
    assert (encoded[0] < encoded[1], encoded[0] == encoded[1]) == (one < other, one == other)


def test_equal_numbers_have_equal_bytes():
    assert sortable(100) == sortable(Decimal("100.00")) == sortable(Decimal("1e2"))


def test_an_index_tracks_puts_and_deletes_and_skips_null_values():
    store = Store()
    store.save({1: ("b",), 2: ("a/",), 3: ("a",), 4: ("",), 5: ("a",)})
    store.save({3: ("c",)})
    store.shop.drop(1)
    assert (store.keys("by_owner"), store.keys("by_owner", "'a'")) == ([5, 2, 3], [5])


def test_a_composite_index_supports_prefix_and_range_queries():
    store = Store("both = items.index(lambda row: (row.owner, row.tons))")
    store.save({1: ("a", 10), 2: ("a", -9), 3: ("a", 9), 4: ("ab", 9), 5: ("a", 100)})
    assert store.keys("both", "'a', start=9, stop=100, reverse=True") == [1, 3]
    assert store.shop.ask("self.both.count(ctx, 'a'), self.both.get(ctx, ('ab', 9))[0]") == "(4, 4)"


def test_a_unique_index_refuses_duplicates_and_releases_overwritten_values():
    store = Store("once = items.index(lambda row: row.tons, unique=True)")
    store.save({1: ("a", 1)})
    assert code_of(store.save, {2: ("b", 1)}) == "duplicate"
    store.save({1: ("c", 1)})
    store.save({1: ("c", 2), 2: ("b", 1)})
    assert store.keys("once") == [2, 1]


def test_an_index_costs_work_only_from_the_version_that_adds_it():
    plain, indexed = Store(), Store(BY_TONS)
    costs = []
    for version in (1, 2):
        for store in (plain, indexed):
            store.harness.version = version
            store.save({1: ("a", 1)})
            costs.append(store.shop.drop(1))
    assert costs[0] == costs[1] == costs[2] < costs[3]
    assert indexed.keys("by_tons") == []


def test_a_future_index_or_migration_does_not_change_the_state():
    old, new = Store(), Store(BY_TONS, DOUBLING)
    for store in (old, new):
        store.save({1: ("a", 1)})
        store.harness.wait(1)
    assert old.state.root() == new.state.root()


# --- pages


@pytest.mark.parametrize("owner", [None, "a"])
@pytest.mark.parametrize("reverse", [False, True])
def test_paging_returns_each_row_once_and_ends_without_a_cursor(owner, reverse):
    store = Store()
    store.save({key: ("ab"[key % 2],) for key in range(12)})
    pages = [store.shop.page(owner, None, 3, reverse)]
    while pages[-1].cursor is not None:
        pages.append(store.shop.page(owner, pages[-1].cursor, 3, reverse))
    expected = sorted(range(0, 12, 2 if owner else 1), reverse=reverse)
    assert ([item.key for page in pages for item in page.items], len(pages)) == (expected, len(expected) // 3)


def test_a_forged_cursor_cannot_reach_rows_with_another_index_value():
    store = Store()
    store.save({1: ("a",), 2: ("b",), 3: ("c",)})
    for cursor, reverse in (("", False), ("00", False), ("ff", True)):
        assert [item.key for item in store.shop.page("b", cursor, 9, reverse).items] == [2]
    assert code_of(store.shop.page, "b", "zz", 9, False) == "bad_argument"


def test_a_page_is_bounded_whatever_limit_a_client_asks_for():
    store = Store()
    store.save(dict.fromkeys(range(100), ("a" * 3000,)))
    store.save(dict.fromkeys(range(100, 1200), ("a",)))
    assert [len(store.shop.page(None, None, limit, True).items) for limit in (-5, 10**9)] == [1, 1000]
    assert 1 < len(store.shop.page(None, None, 1000, False).items) < 100


# --- migrations


def test_during_a_migration_rows_appear_converted_and_new_indexes_are_unavailable():
    store = Store(BY_TONS, DOUBLING)
    store.save(dict.fromkeys(range(ROWS), ("a", 1)))
    store.harness.version = 2
    store.save({ROWS - 1: ("a", 5)})
    (report,) = store.state.reads.migrations()
    assert (report.is_complete, report.rows_done + report.rows_left) == (False, ROWS)
    assert [store.shop.row(key).tons for key in (0, ROWS - 2, ROWS - 1)] == [2, 2, 5]
    assert code_of(store.keys, "by_tons") == "migrating"
    assert store.keys("by_owner", "limit=1") == [0]
    store.harness.wait(1)
    assert (store.keys("by_tons", "5"), store.shop.ask("self.by_tons.count(ctx, 2)")) == ([ROWS - 1], str(ROWS - 1))
    assert store.state.timers.due_ns is None or store.state.timers.due_ns > store.harness.time_ns


@settings(max_examples=10, deadline=None)
@given(st.lists(st.tuples(st.integers(0, 599), st.none() | st.integers(0, 3)), max_size=6))
def test_writes_during_a_migration_keep_the_index_consistent(writes):
    store = Store(BY_TONS, DOUBLING)
    store.save(dict.fromkeys(range(600), ("a", 1)))
    expected = dict.fromkeys(range(600), 2)
    store.harness.version = 2
    for key, tons in writes:
        if tons is None:
            store.shop.drop(key)
            expected.pop(key, None)
        else:
            store.save({key: ("b", tons)})
            expected[key] = tons
    store.harness.wait(1)
    assert store.keys("by_tons") == sorted(expected, key=lambda key: (expected[key], key))


def test_a_migration_continues_identically_after_a_state_transfer():
    store = Store(BY_TONS, DOUBLING)
    store.save(dict.fromkeys(range(ROWS), ("a", 1)))
    store.harness.version = 2
    store.shop.drop(0)
    state, other = store.state, ReplicatedState(store.module.Shop())
    seq, time_ns = state.position.seq, state.position.time_ns
    state.checkpoints.take(seq)
    snapshot = state.checkpoints.snapshot_at(seq)
    assert snapshot is not None
    other.checkpoints.restore(seq, snapshot.export())
    for step in range(1, 20):
        for each in (state, other):
            each.pass_time(seq=seq + step, time_ns=time_ns + step)
            each.finish_batch()
        assert state.root() == other.root()
    assert other.reads.migrations()[0].is_complete


def test_a_migration_that_waited_at_a_row_under_version_2_of_execution_continues():
    store = Store(BY_TONS, DOUBLING)
    store.save({key: ("a", 13 if key == 77 else 1) for key in range(77, 100)})
    retry_ns = store.state.position.time_ns + 60 * SECOND
    waiting = Progress(target=2, start=b"%020d" % 77, slice_rows=1, failures=7, retry_ns=retry_ns)
    keys = store.state._store.application
    keys.begin()
    note_progress(keys, "items", waiting)
    keys.commit()
    store.harness.version = 2
    store.wait_through_failures(5)
    assert store.state.reads.migrations()[0].failing_key == f"items/{77:020d}"
    store.wait_through_failures(65)
    (report,) = store.state.reads.migrations()
    assert (report.is_complete, report.failing_key, report.set_aside_keys) == (True, "", [f"items/{77:020d}"])


def test_a_migration_cannot_change_a_field_used_by_an_existing_index():
    store = Store("earlier = items.index(lambda row: row.tons)", DOUBLING)
    store.save({1: ("a", 1)})
    store.harness.version = 2
    with pytest.raises(ApplicationError) as failed:
        store.shop.row(1)
    assert "index earlier" in str(failed.value.__cause__)


def test_a_new_unique_index_reports_existing_duplicates_and_refuses_new_duplicates():
    store = Store("once = items.index(lambda row: row.tons, unique=True, since=2)")
    store.save({key: ("a", max(key, 1)) for key in range(ROWS)})
    store.harness.version = 2
    assert code_of(store.save, {-1: ("a", ROWS - 1)}) == "migrating"
    store.save({ROWS - 1: ("b", ROWS - 1)})
    store.harness.wait(1)
    assert (store.state.reads.migrations()[0].duplicates, store.keys("once", "1")) == (1, [0, 1])
    assert code_of(store.shop.ask, "self.once.get(ctx, 1)") == code_of(store.save, {-1: ("a", 1)}) == "duplicate"
    store.save({0: ("b", 1)})


def test_the_entries_of_a_retired_index_are_deleted():
    store = Store("gone = items.index(lambda row: row.tons, retired=2)")
    store.save({key: ("a", key) for key in range(10)})
    store.harness.version = 2
    store.harness.wait(1)
    assert store.shop.ask("ctx.store.count(b'$indexes/gone/', b'$indexes/gone0')[0]") == "0"


def test_timers_and_a_migration_both_advance():
    again = dedent("""
    @timer
    def again(self, ctx: Context) -> None:
        ctx.store.charge(1 << 20)
        self.again.schedule(ctx, 0)
        self.rows.put(ctx, "runs", self.rows.get(ctx, "runs", 0) + 1)
    """)
    store = Store(BY_TONS, again, "@operation\ndef begin(self, ctx: Context) -> None: self.again.schedule(ctx, 0)")
    store.save(dict.fromkeys(range(ROWS), ("a", 1)))
    store.shop.begin()
    store.harness.version = 2
    store.harness.wait(0.1)
    assert (store.shop.get(), store.state.reads.migrations()[0].rows_done > 0) == ([2], True)


@pytest.mark.parametrize(
    ("old", "new", "advice"),
    [
        ("", "extra = items.index(lambda row: row.tons)", "the index extra of items is new: declare it with `since=2`"),
        ("extra = items.index(lambda row: row.tons)", "", "the index extra was removed"),
        ("extra = items.index(lambda row: 1)", "extra = items.index(lambda row: 1, unique=True)", "extra changes"),
    ],
)
def test_changing_an_index_requires_a_new_version(old, new, advice):
    with pytest.raises(DeclarationsDiffer, match=advice):
        check_declarations(code(new).Shop, code(old, version=1).Shop)
    check_declarations(code(old, BY_TONS, DOUBLING).Shop, code(old, version=1).Shop)


def test_a_subclass_cannot_add_an_index_to_the_table_of_its_base():
    base = code().Shop
    with pytest.raises(TypeError, match="same class as its table"):
        type("Derived", (base,), {"extra": base.items.index(lambda row: row.tons)})


def test_adding_the_first_timer_to_a_release_does_not_alter_migration_progress():
    for length in range(1, 400, 57):
        stores = Store(BY_TONS), Store(BY_TONS, "@timer\ndef later(self, ctx: Context) -> None: pass")
        for store in stores:
            store.save(dict.fromkeys(range(400), ("a" * length, 1)))
            store.harness.version = 2
            store.harness.wait(0.05)
        assert stores[0].state.root() == stores[1].state.root()


def test_a_new_table_cannot_declare_a_retired_index():
    with pytest.raises(DeclarationsDiffer, match="the index gone of more is new"):
        check_declarations(code("more = Table[int, int]()", "gone = more.index(int, retired=2)").Shop, code().Shop)


@pytest.mark.parametrize("row", ["[0] * 20_000", "[date(2026, 1, 1)] * 1000"])
def test_a_page_of_expensive_rows_ends_early(row):
    more = f"""
    @operation
    def fill(self, ctx: Context, key: str) -> None: self.rows.put(ctx, key, {row})
    @query
    def page(self, ctx: ReadContext) -> Page[str, list[int | date]]: return self.rows.page(ctx)
    """
    service = release("list[int | date]", more=more).Shop
    shop: Any = ServiceHarness(service()).service(service)
    for key in range(20):
        shop.fill(str(key))
    assert shop.page().cursor is not None


def test_an_index_bound_of_the_wrong_type_causes_an_internal_error():
    store = Store()
    store.save({1: ("a",)})
    assert code_of(store.keys, "by_owner", "stop=ctx.now") == "internal"


@pytest.mark.parametrize("part", ["items.index(str, unique=True)", "items.migration(doubled, since=2)"])
def test_an_index_or_a_migration_without_a_name_is_refused(part):
    with pytest.raises(TypeError, match="without a name"):
        code(part)


def test_require_returns_the_row_or_raises_not_found():
    store = Store()
    store.save({1: ("a", 7)})
    assert store.shop.ask("self.items.require(ctx, 1).tons") == "7"
    assert code_of(store.shop.ask, "self.items.require(ctx, 2)") == "not_found"
