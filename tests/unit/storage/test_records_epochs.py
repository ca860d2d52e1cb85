"""A WAL contains consecutive epochs, and statements from an earlier epoch have no effect on the current one."""

from bft.storage.records import RecordType, WalEntry, epoch_begins, of_epoch, retained

OLD, NEW = WalEntry(RecordType.LEFT_VIEW, 50, b"old"), WalEntry(RecordType.LEFT_VIEW, 2, b"new")


def test_only_the_entries_of_the_present_epoch_count():
    wal = [OLD, epoch_begins(128), NEW, epoch_begins(256)]
    assert of_epoch([OLD], 0) == [OLD]
    assert of_epoch(wal[:3], 128) == [NEW]
    assert of_epoch(wal, 256) == []


def test_a_replica_that_was_killed_before_its_first_word_in_an_epoch_has_said_nothing_there():
    assert of_epoch([OLD], 128) is None
    assert of_epoch([OLD, epoch_begins(128), NEW], 256) is None


def test_a_high_view_of_an_earlier_epoch_does_not_hide_that_a_later_one_was_left():
    """Otherwise the WAL would forget the VIEW-CHANGE, and the replica could vote again in a view that it left."""
    wal = [OLD, epoch_begins(128), NEW]
    kept = retained([(entry.type, entry.seq) for entry in wal], 128)
    assert [wal[position] for position in kept] == [epoch_begins(128), NEW]
