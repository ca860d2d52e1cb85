"""A row that a migration cannot convert does not affect other rows."""

import pytest

from bft.protocol.rules.limits import SET_ASIDE_LISTED_MAX
from tests.unit.service.indexed import BY_TONS, DOUBLING, Store, code_of

UNIQUE_TONS = "once = items.index(lambda row: row.tons, unique=True, since=2)"
TOO_LONG_FOR_13 = (
    "once = items.index(lambda row: str(row.tons) * (5000 if row.tons == 13 else 1), unique=True, since=2)"
)


def upgraded(*members: str, tons: tuple[int, ...] = (12, 13, 14)) -> Store:
    store = Store(*members, version=3)
    store.save({key: ("a", each) for key, each in enumerate(tons)})
    store.harness.version = 2
    store.wait_through_failures(5)
    return store


def test_an_unindexable_row_is_missing_only_from_the_new_index():
    store = upgraded(TOO_LONG_FOR_13)
    assert (store.keys("once"), store.keys("by_owner"), store.shop.row(1).tons) == ([0, 2], [0, 1, 2], 13)


def test_an_unindexable_row_does_not_block_other_inserts():
    store = upgraded(TOO_LONG_FOR_13)
    store.save({3: ("b", 15)})
    assert store.keys("once", "'15'") == [3]


@pytest.mark.parametrize("members", [[TOO_LONG_FOR_13], [UNIQUE_TONS, DOUBLING]], ids=["too long", "raises"])
@pytest.mark.parametrize("remedy", ["overwrite", "delete"])
def test_an_unmigrated_row_is_reported_until_it_is_overwritten_or_deleted(members, remedy):
    store = upgraded(*members)
    assert store.state.reads.migrations()[0].set_aside_keys == [f"items/{1:020d}"]
    if remedy == "delete":
        store.shop.drop(1)
    else:
        store.save({1: ("a", 99)})
    assert store.state.reads.migrations()[0].set_aside == 0
    assert store.keys("once") == ([0, 2] if remedy == "delete" else [0, 2, 1])


def test_reading_a_row_whose_conversion_fails_returns_an_internal_error():
    assert code_of(upgraded(DOUBLING).shop.row, 1) == "internal"


def test_the_next_version_retries_only_the_rows_that_failed_to_migrate():
    store = upgraded(BY_TONS, DOUBLING)
    store.harness.version = 3
    store.harness.wait(1)
    assert [store.keys("by_tons", tons) for tons in ("24", "26", "28")] == [[0], [1], [2]]


def test_a_row_stays_unmigrated_if_its_unique_value_has_been_taken():
    store = upgraded(UNIQUE_TONS, DOUBLING)
    store.save({7: ("b", 26)})
    store.harness.version = 3
    store.harness.wait(1)
    assert (store.keys("once", "26"), store.state.reads.migrations()[0].set_aside) == ([7], 1)


def test_the_migration_report_counts_all_failed_rows_and_lists_only_some():
    (report,) = upgraded(DOUBLING, tons=(13,) * 40).state.reads.migrations()
    assert (report.is_complete, report.set_aside, len(report.set_aside_keys)) == (True, 40, SET_ASIDE_LISTED_MAX)
