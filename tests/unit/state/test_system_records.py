"""The table of system records, and what a restore keeps of each."""

from itertools import permutations

import pytest

from bft.state.store import Store, SystemRecords
from bft.state.system_records import SystemRecord
from bft.state.tree_keys import system_key
from tests.helpers.execution.restored import restored_content

WRITTEN_ANEW = (SystemRecord.POSITION, SystemRecord.LOST_OFFSETS, SystemRecord.JOURNAL_FOLLOWS)


def test_system_record_prefixes_do_not_overlap():
    assert not [(a, b) for a, b in permutations(SystemRecord, 2) if a.prefix.startswith(b.prefix)]


def test_system_records_are_listed_by_kind_in_key_order():
    records = SystemRecords(Store().system)
    for kind in SystemRecord:
        records.put(kind, b"other")
    for suffix in (b"2", b"1", b""):
        records.put(SystemRecord.CONVICTION, b"v", suffix)
    assert list(records.items(SystemRecord.CONVICTION)) == [(b"", b"v"), (b"1", b"v"), (b"2", b"v")]


@pytest.mark.parametrize("kind", [kind for kind in SystemRecord if kind not in WRITTEN_ANEW])
def test_a_restore_keeps_exactly_the_system_records_marked_to_survive(kind):
    key = kind.tree_key(b"7" if kind.prefix.endswith(b"/") else b"")
    assert (key in restored_content([(key, bytes(8))], now_ns=0)) is kind.survives_restore


@pytest.mark.parametrize("key", [b"of-newer-code", b"policy-of-newer-code"])
def test_a_restore_fails_on_an_unknown_system_record(key):
    with pytest.raises(ValueError, match="unknown system record"):
        restored_content([(system_key(key), b"value")], now_ns=0)
