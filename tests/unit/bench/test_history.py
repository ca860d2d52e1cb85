"""One order must explain all that the clients were told."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft.kv import Entry
from bft_bench.load import history
from bft_bench.load.history import Contradiction, History
from bft_bench.load.operations import ABSENT, GARBLED, NO_REVISION, Fate, number_of, value_of
from tests.unit.bench.operations import get, put

SIZE = 32


def holds(*operations: bytes) -> bool:
    try:
        assert History.of(operations).check() == ""
    except Contradiction:
        return False
    return True


@pytest.fixture(params=[1, NO_REVISION], ids=["by revisions", "by search"])
def r(request) -> int:
    """The factor of all revisions."""
    return int(request.param)


def test_a_linearizable_history_is_accepted(r):
    assert holds(get(ABSENT, 0, 1), put(1, 0, 5, r), get(1, 3, 6), put(2, 7, 9, 2 * r), get(2, 10, 11))


def test_an_empty_history_is_accepted():
    assert holds()


def test_a_lost_write_is_rejected(r):
    assert not holds(put(1, 0, 1, r), get(ABSENT, 2, 3))


def test_a_stale_read_is_rejected(r):
    assert not holds(put(1, 0, 1, r), put(2, 2, 3, 2 * r), get(1, 4, 5))


def test_a_read_that_goes_back_behind_an_earlier_read_is_rejected(r):
    assert not holds(put(1, 0, 1, r), put(2, 2, 9, 2 * r), get(2, 4, 5), get(1, 6, 7))


def test_a_read_of_a_write_that_has_not_begun_is_rejected(r):
    assert not holds(get(1, 0, 1), put(1, 2, 3, r))


@pytest.mark.parametrize("found", [2, 9, GARBLED])
def test_a_value_that_nobody_wrote_to_the_key_is_rejected(found):
    assert not holds(put(1, 0, 1, 1), put(2, 0, 1, 2, key=2), get(found, 2, 3))


@pytest.mark.parametrize("found", [1, 2])
def test_an_unacknowledged_write_may_or_may_not_have_taken_effect(r, found):
    assert holds(put(1, 0, 1, r), put(2, 2, 3, fate=Fate.UNKNOWN), get(found, 4, 5))


@pytest.mark.parametrize("fate", [Fate.NOT_EXECUTED, Fate.REFUSED])
def test_a_write_that_was_reported_as_not_executed_must_not_be_read(fate):
    assert not holds(put(1, 0, 1, fate=fate), get(1, 2, 3))


def test_revisions_follow_the_order_of_the_writes_across_keys():
    assert not holds(put(1, 0, 1, 2), put(2, 2, 3, 1, key=2))
    assert holds(put(1, 0, 2, 2), put(2, 2, 3, 1, key=2))


def test_two_writes_cannot_have_the_same_revision():
    assert not holds(put(1, 0, 9, 5), put(2, 0, 9, 5, key=2))


@given(st.lists(st.tuples(st.integers(0, 9), st.integers(0, 4), st.integers(-1, 3), st.integers(0, 1)), max_size=7))
def test_a_history_that_its_revisions_explain_also_passes_the_search(drawn):
    def operations(factor: int) -> list[bytes]:
        return [
            put(number, begin, begin + took, factor * number, key=key)
            if found < 0
            else get(found, begin, begin + took, key)
            for number, (begin, took, found, key) in enumerate(drawn, 1)
        ]

    assert holds(*operations(NO_REVISION)) or not holds(*operations(1))


def test_revisions_check_a_history_that_is_too_long_to_search(monkeypatch):
    monkeypatch.setattr(history, "SEARCHED_MAX", 1)
    assert not holds(put(1, 0, 1, 1), put(2, 2, 3, 2), get(1, 4, 5))


def test_a_history_that_is_too_long_to_search_says_what_was_left_out(monkeypatch):
    monkeypatch.setattr(history, "SEARCHED_MAX", 2)
    assert "only 2 of the 3" in History.of([put(1, 0, 1), get(1, 2, 3), put(2, 0, 1, key=2)]).check()


def test_the_beginning_of_one_overlong_key_is_searched(monkeypatch):
    monkeypatch.setattr(history, "SEARCHED_MAX", 2)
    assert not holds(put(1, 0, 1), get(ABSENT, 2, 3), put(2, 4, 5), put(3, 6, 7))


@pytest.mark.parametrize(("version", "revision", "is_true"), [(1, 7, True), (2, 7, True), (3, 7, False), (1, 8, False)])
def test_a_final_entry_must_have_the_acknowledged_revision_and_number_of_writes(version, revision, is_true):
    told = History.of([put(1, 0, 1, 7), put(2, 0, 1, fate=Fate.UNKNOWN), put(3, 0, 1, fate=Fate.NOT_EXECUTED)])
    entries = [(1, 1, Entry(b"", mod_revision=revision, create_revision=1, version=version))]
    if is_true:
        told.check_entries(entries)
    else:
        with pytest.raises(Contradiction):
            told.check_entries(entries)


def test_a_value_is_recognised_only_if_every_byte_is_correct():
    value = value_of(712, SIZE)
    assert len(value) == SIZE
    assert number_of(value, SIZE) == 712
    for damaged in (value[:-1], value[:-1] + b"x", value + b".", b"0" + value[:-1], b"9" * SIZE):
        assert number_of(damaged, SIZE) == GARBLED
