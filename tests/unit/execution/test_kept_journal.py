"""A replica keeps the newest certified segments, builds proofs from them, and drops them when the disk runs low."""

import errno

import pytest

from bft.consensus.scheduling.disk_guard import DiskUse
from bft.execution import kept_journal as kept_module
from bft.execution.kept_journal import HEADROOM_BYTES, HEADROOM_FILES, KeptJournal
from bft.journal.segments import NotKept
from bft.journal.sizes import UNLIMITED_BYTES
from bft.sim.machine.journal import MemoryJournal
from bft_crypto import merkle
from tests.helpers.execution.written import INTERVAL, Written

BLOCK = 4096  # more than a segment of small requests


def reopened(written: Written) -> KeptJournal:
    kept = KeptJournal(written.files, interval=INTERVAL, bytes_max=1 << 30)
    kept.on_certified(written.kept.certified)
    return kept


def test_a_segment_is_sealed_only_after_a_stable_checkpoint_certifies_it():
    written = Written()
    written.is_stable = False
    written.until(9)
    assert not written.files.sealed
    written.kept.on_certified(Written().until(8).kept.certified)
    assert written.files.firsts == [1, 5]


def test_a_segment_from_a_diverged_execution_is_never_sealed():
    wrong = Written()
    wrong.is_stable = False
    wrong.until(4, b"wrong").kept.on_certified(Written().until(4).kept.certified)
    assert (wrong.files.sealed, wrong.kept.bytes) == ({}, 0)


def test_reexecution_after_a_repair_replaces_the_open_segment():
    repaired, right = Written(), Written().until(4)
    repaired.until(3, b"wrong")
    head = right.kept.segments.head(1)
    for seq in range(1, 5):
        repaired.kept.on_entry(head.edge_at(seq - 1), head.leaves[seq - 1], right.kept.segments.record(seq)[1])
    repaired.kept.on_certified(head.after)
    assert repaired.files.sealed == right.files.sealed


def test_the_oldest_segments_are_deleted_first():
    written = Written(bytes_max=3 * BLOCK).until(40)
    assert written.files.firsts == [29, 33, 37]
    assert written.kept.bytes == 3 * BLOCK


@pytest.mark.parametrize("bytes_max", [0, 500])
def test_a_segment_that_is_larger_than_the_limit_is_not_written(bytes_max):
    written = Written(bytes_max=bytes_max).until(10, b"x" * 1000)
    assert (written.files.sealed, written.kept.bytes) == ({}, 0)


def test_the_journal_shrinks_when_free_disk_space_is_low():
    written = Written().until(40)
    written.kept.on_measured(DiskUse(free=HEADROOM_BYTES + 10 * BLOCK, gaps=0, used=16 * BLOCK, unsaved=2 * BLOCK))
    assert written.files.firsts == [33, 37]


def test_the_journal_shrinks_when_free_inodes_are_low():
    written = Written().until(40)
    written.kept.on_measured(DiskUse(free=1 << 40, gaps=0, used=0, unsaved=0, free_files=HEADROOM_FILES - 8))
    assert written.files.firsts == [33, 37]
    assert written.until(48).files.firsts == [41, 45]


def disk(spare_bytes: int) -> DiskUse:
    return DiskUse(free=HEADROOM_BYTES + spare_bytes, gaps=0, used=0, unsaved=0)


def test_a_journal_without_a_size_takes_nine_tenths_of_its_room():
    written = Written(bytes_max=UNLIMITED_BYTES).until(20 * INTERVAL)
    written.kept.on_measured(disk((1000 << 30) - written.kept.bytes))
    assert (written.kept.allowed_bytes, written.kept.dropped_until) == (900 << 30, 0)
    written.kept.on_measured(disk(0))
    assert (written.files.firsts[0], written.kept.dropped_until) == (2 * INTERVAL + 1, 2 * INTERVAL)


def test_a_new_journal_gets_an_equal_share_of_a_disk_that_another_has_filled():
    old, new = Written(bytes_max=UNLIMITED_BYTES).until(36 * INTERVAL), Written(bytes_max=UNLIMITED_BYTES)
    for seq in range(INTERVAL, 60 * INTERVAL, INTERVAL):
        new.until(seq)
        for each in (old, new):
            each.kept.on_measured(disk(40 * BLOCK - old.kept.bytes - new.kept.bytes))
    assert abs(old.kept.bytes - new.kept.bytes) <= 5 * BLOCK


def test_small_segments_yield_as_fast_as_the_state_grows():
    written = Written().until(100 * INTERVAL)
    written.kept.on_measured(disk(0))
    written.kept.on_measured(disk(-90 * BLOCK))
    assert len(written.files.firsts) == 10


def test_the_limit_on_the_number_of_segments_shows_before_it_is_reached(monkeypatch):
    monkeypatch.setattr(kept_module, "SEGMENTS_MAX", 10)
    written = Written(bytes_max=UNLIMITED_BYTES).until(8 * INTERVAL)
    written.kept.on_measured(disk(1 << 40))
    assert written.kept.allowed_bytes == 10 * BLOCK
    assert len(written.until(20 * INTERVAL).files.firsts) == 10


def test_a_failed_write_loses_only_the_affected_segment():
    class Failing(MemoryJournal):
        def append(self, first, data):
            if first == 5:
                raise OSError(errno.ENOSPC, "full")
            super().append(first, data)

    written = Written(files=Failing()).until(12)
    assert written.files.firsts == [1, 9]
    assert written.kept.newest_gap(12) == written.kept.segments.head(9).before


def test_retained_entries_stay_provable_after_old_segments_are_deleted():
    written = Written(bytes_max=7 * BLOCK).until(44)
    for size in (32, 44):
        root = merkle.root(written.leaves[:size])
        for seq in range(17, size + 1):
            proof = written.kept.segments.inclusion_proof(seq, size)
            assert merkle.verify_inclusion(root, written.leaves[seq - 1], seq - 1, size, proof)
    with pytest.raises(NotKept):
        written.kept.segments.inclusion_proof(16, 44)


def test_the_scrub_detects_every_changed_byte_and_truncation():
    written = Written().until(8)
    sound = written.files.sealed[1]
    changed = [sound[:at] + bytes([sound[at] ^ 1]) + sound[at + 1 :] for at in range(len(sound))]
    for content in (*changed, *[sound[:at] for at in range(0, len(sound), 7)], written.files.sealed[5]):
        written.files.sealed[1] = content
        kept = reopened(written)
        list(kept.scrub())
        assert kept.remove_damaged()
        assert written.files.firsts == [5]


@pytest.mark.parametrize("first", [1, 5, 9])
def test_the_scrub_detects_a_valid_segment_from_another_journal(first):
    written = Written().until(12)
    written.files.sealed[first] = Written().until(12, b"other").files.sealed[first]
    kept = reopened(written)
    list(kept.scrub())
    assert kept.segments.damaged == {first}


def test_running_out_of_file_descriptors_is_not_treated_as_damage(monkeypatch):
    def fail(*_):
        raise OSError(errno.EMFILE, "too many")

    written = Written().until(4)
    monkeypatch.setattr(written.files, "read", fail)
    list(written.kept.scrub())
    assert not written.kept.remove_damaged()


def test_gaps_are_found_from_the_newest_to_the_oldest():
    written = Written().until(24)
    for first in (1, 9, 13, 21):
        written.files.remove(first)
    kept, found = reopened(written), list[int]()
    while gap := kept.newest_gap(found[-1] - 1 if found else 1 << 64):
        assert gap.root == merkle.root(written.leaves[: gap.size])
        found.append(gap.size)
    assert found == [24, 16, 4]


def test_large_records_evict_enough_small_segments_to_stay_within_the_limit():
    written = Written(bytes_max=200 * BLOCK).until(200 * INTERVAL)
    for _ in range(3):
        written.execute(written.request(*[b"emit topic=" + b"x" * 60_000] * 2))
        assert written.kept.bytes <= 200 * BLOCK


@pytest.mark.parametrize("step", ["append", "finish"])
def test_the_journal_deletes_old_segments_when_the_disk_quota_is_exceeded(monkeypatch, step):
    def fail(*_):
        raise OSError(errno.EDQUOT, "quota exceeded")

    written = Written().until(8)
    monkeypatch.setattr(written.files, step, fail)
    assert 1 not in written.until(12).files.firsts


def test_archive_lag_stays_exact_while_segments_are_added_and_dropped(monkeypatch):
    monkeypatch.setattr(kept_module, "_BUCKET_BATCHES", 10)
    written = Written(bytes_max=40_000)
    sizes = [0, 8, 30]
    for seq in range(INTERVAL, 30 * INTERVAL, INTERVAL):
        written.until(seq)
        expected = [BLOCK * sum(first > size for first in written.files.firsts) for size in sizes]
        assert written.kept.bytes_after(sizes) == expected
    assert written.files.firsts[0] > 30
