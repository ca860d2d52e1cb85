"""A WAL contains consecutive epochs, and statements from an earlier epoch have no effect on the current one."""

import pytest

from bft.storage.records import RecordType, WalEntry, epoch_begins, is_rejoining, of_epoch, still_needed

OLD, NEW = WalEntry(RecordType.LEFT_VIEW, 50, b"old"), WalEntry(RecordType.LEFT_VIEW, 2, b"new")


def test_only_wal_entries_of_the_current_epoch_are_returned():
    wal = [OLD, epoch_begins(128), NEW, epoch_begins(256)]
    assert of_epoch([OLD], 0) == [OLD]
    assert of_epoch(wal[:3], 128) == [NEW]
    assert of_epoch(wal, 256) == []


def test_an_epoch_without_a_start_record_has_no_wal_entries():
    assert of_epoch([OLD], 128) is None
    assert of_epoch([OLD, epoch_begins(128), NEW], 256) is None


def test_retention_keeps_the_current_view_change_despite_higher_views_in_older_epochs():
    """Otherwise the WAL would forget the VIEW-CHANGE, and the replica could vote again in a view that it left."""
    wal = [OLD, epoch_begins(128), NEW]
    assert still_needed(wal, 128) == [epoch_begins(128), NEW]


@pytest.mark.parametrize(
    ("types", "expected"),
    [([RecordType.SIGNING_RESUMED], False), ([RecordType.AMNESIA, RecordType.SIGNING_RESUMED], True)],
    ids=["an ordinary restart", "signing again before a state was saved"],
)
def test_a_replica_is_rejoining_as_long_as_its_wal_records_a_lost_disk(types, expected):
    assert is_rejoining([WalEntry(each, 0, b"") for each in types]) is expected
