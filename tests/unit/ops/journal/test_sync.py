"""Sync maintains an archive despite gaps, damage and forks, and verify detects every change."""

import json
import os
import shutil
import signal
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from tlog_scales.backend import LocalBackend
from tlog_scales.reader import TilesReader
from tlog_scales.signing import Vkey, VkeySet

from bft.common.proofs.epochs import Epochs
from bft.common.proofs.journal_roots import TwoHistories
from bft.errors import ConfigurationError, EnvironmentFailure, NoQuorum, VerificationFailed
from bft.journal.segments import Head
from bft.journal.tiles import BUNDLES, Tile
from bft.ops.journal import sync as journal_sync
from bft.ops.journal.archive.opening import ArchiveGap
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.archive.writer import published_keys
from bft.ops.journal.origin import Origin
from bft.ops.journal.sync import sync_archive
from bft.ops.journal.verification import verify_archive
from bft.storage import files
from bft_crypto import merkle
from tests.helpers.execution.archives import (
    BEGAN_NS,
    SECOND,
    Down,
    History,
    Replica,
    Replicas,
    files_in,
    make_world,
    sync,
    with_west_replaced,
)
from tests.helpers.execution.journaled import bft, putting

SIZE = 608


@pytest.fixture(autouse=True)
def _without_waiting(monkeypatch):
    monkeypatch.setattr(files, "sync", lambda _: None)
    monkeypatch.setattr(files, "sync_directory", lambda _: None)
    monkeypatch.setattr(journal_sync, "POLL_S", 0)


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    world = make_world(tmp_path_factory.mktemp("cluster"))
    return History(world, SIZE, epochs=with_west_replaced(world))


@pytest.fixture(scope="module")
def other(history):
    """A history that differs from batch 41 on."""
    return History(history.world, SIZE, epochs=history.epochs, value=lambda seq: b"value %d" % (seq + (seq == 41)))


@pytest.fixture(scope="module")
def first(history):
    return Epochs((history.world.config,))


@pytest.fixture(scope="module")
def whole(history, tmp_path_factory):
    path = tmp_path_factory.mktemp("whole")
    sync(path, history.replicas(last=576, signers=(2, 3)))
    sync(path, history.replicas(signers=(2, 3)))
    return path


@pytest.fixture
def archive(whole, tmp_path):
    return Path(shutil.copytree(whole, tmp_path / "archive"))


def at(seq: int) -> int:
    return BEGAN_NS + seq * SECOND


# --- sync


def test_a_synced_archive_is_complete_and_matches_the_segments_of_the_replicas(history, first, whole):
    assert list(dict(sorted(files_in(whole / "private/segments").items())).values()) == [*history.segments.values()]
    verdict = verify_archive(whole, first)
    assert (verdict.coverage.until_ns, verdict.coverage.gaps, verdict.uncovered) == (at(SIZE), [], 0)


def test_a_second_sync_fetches_nothing_again(history, archive):
    replicas = history.replicas(signers=(2, 3))
    assert sync(archive, replicas).added == 0
    assert not any(replica.asked for replica in replicas)


def test_partial_tiles_are_kept_until_the_full_tile_exists(history, tmp_path):
    for last in (32, 64):
        sync(tmp_path, history.replicas(last=last))
    assert set(files_in(tmp_path / "public/tile/0")) == {"000.p/32", "000.p/64"}
    sync(tmp_path, history.replicas(last=288, signers=(2, 3)))
    assert set(files_in(tmp_path / "public/tile/0")) == {"000", "001.p/32"}


def test_a_directory_with_other_files_does_not_become_an_archive(history, tmp_path):
    (tmp_path / "cluster.toml").touch()
    with pytest.raises(EnvironmentFailure, match="neither empty nor an archive"):
        sync(tmp_path, history.replicas())


def test_the_journal_of_another_cluster_is_not_added(archive, tmp_path):
    before = files_in(archive)
    with pytest.raises(ConfigurationError, match="contains different keys"):
        sync(archive, History(make_world(tmp_path / "cluster"), 32).replicas())
    assert files_in(archive) == before


def test_syncing_a_restored_cluster_requires_a_new_archive_directory(archive, tmp_path):
    restored = replace(make_world(tmp_path / "cluster").config, cluster="restored")
    with pytest.raises(ConfigurationError, match="use a new directory for each cluster"):
        sync_archive(archive, Origin(Epochs((restored,)), b"", Replicas([])))


def test_sync_fails_if_no_replica_keeps_the_signed_journal(history, tmp_path):
    with pytest.raises(NoQuorum, match="batches 1 to 64 of the journal: `journal_size`"):
        sync(tmp_path, history.replicas(65, 64))


def test_a_follower_resumes_after_an_outage_and_stops_on_sigterm(history, first, tmp_path):
    replicas, sizes, reports = history.replicas(last=64), [], []

    def become(kind: type[Replica]) -> None:
        for replica in replicas:
            replica.__class__ = kind
            Replica.__init__(replica, history, last=128)

    def tell(synced: journal_sync.Synced) -> None:
        sizes.append(synced.coverage and synced.coverage.batches)
        become(Down) if len(sizes) == 1 else os.kill(os.getpid(), signal.SIGTERM)

    def report(text: str) -> None:
        reports.append(text)
        become(Replica)

    sync(tmp_path, replicas, are_present=True, follow=tell, report=report)
    assert sizes == [64, 128]
    assert ["is down" in text for text in reports] == [True]
    assert verify_archive(tmp_path, first).coverage.batches == 128


# --- gaps


@pytest.fixture
def with_gaps(history, tmp_path):
    """An archive synced while the only replica with the whole journal was down."""
    for start, last in ((33, 96), (289, SIZE)):
        sync(tmp_path / "archive", [*history.replicas(start, last, signers=(2, 3))[:3], Down(history)])
    return tmp_path / "archive"


def test_gaps_are_reported_with_sequence_numbers_and_times(first, with_gaps):
    assert verify_archive(with_gaps, first).coverage.gaps == [
        ArchiveGap(1, 32, None, at(33)),
        ArchiveGap(97, 288, at(96), at(289)),
    ]


def test_upper_tiles_span_a_gap_and_lower_tiles_resume_after_it(history, whole, with_gaps):
    tiles = files_in(with_gaps / "public/tile")
    lower = {f"{level}/002.p/{width}" for level in ("0", "entries") for width in (32, 64, 96)}
    assert set(tiles) == {*lower, "1/000.p/1", "1/000.p/2"}
    assert tiles.items() <= files_in(whole / "public/tile").items()
    assert verify_archive(with_gaps / "public", history.epochs).coverage.gaps == [ArchiveGap(1, 512, None, at(513))]


def test_a_later_sync_fills_the_gaps(history, first, whole, with_gaps):
    assert sync(with_gaps, [*history.replicas(289, signers=(2, 3))[:3], Replica(history)]).added == 32 + 192
    assert files_in(with_gaps / "public/tile").items() <= files_in(whole / "public/tile").items()
    assert verify_archive(with_gaps, first).coverage.gaps == []


def test_an_old_replica_fills_as_much_of_a_gap_as_it_can(history, first, with_gaps):
    sync(with_gaps, [Replica(history, 129, 192, signers=(2, 3))])
    coverage = verify_archive(with_gaps, first).coverage
    assert [gap[:2] for gap in coverage.gaps] == [(1, 32), (97, 128), (193, 288)]
    assert coverage.checkpoint.size == SIZE


def test_a_range_before_a_gap_verifies_without_its_own_checkpoint(history, first, tmp_path):
    class WithoutRecords(Replica):
        async def chunk(self, first: int, offset: int) -> bytes:
            return b"" if first == 33 else await super().chunk(first, offset)

    sync(tmp_path, [WithoutRecords(history, last=128) for _ in range(4)])
    assert verify_archive(tmp_path, first).coverage.gaps == [ArchiveGap(33, 64, at(32), at(65))]


@pytest.mark.parametrize("kept", [1, 289], ids=["at the beginning", "in a gap"])
def test_a_replica_with_retired_keys_can_neither_extend_nor_block_the_archive(history, other, tmp_path, kept):
    replicas = Replicas([Replica(other, last=96, signers=(0, 3)), *history.replicas(kept)[1:]], are_present=True)
    synced = sync_archive(tmp_path, Origin(history.epochs, history.world.config.dump().encode(), replicas))
    assert synced.added == SIZE + 1 - kept
    assert synced.failures == "replica 0: sent a checkpoint of epoch 0, which has ended"


def test_hashes_spanning_a_gap_link_earlier_batches_to_the_current_keys(first, with_gaps):
    verdict = verify_archive(with_gaps, first)
    assert verdict.is_linked
    assert verdict.retired == []


@pytest.fixture
def unlinked(history, tmp_path):
    """Replicas of release 0.1 have dropped the batches 97 to 288 with their hashes."""
    for start, last in ((1, 96), (289, SIZE)):
        replicas = history.replicas(start, last, signers=(2, 3))
        for replica in replicas:
            replica.has_hashes = False
        sync(tmp_path / "archive", replicas)
    return tmp_path / "archive"


def test_verify_reports_the_retired_keys_that_signed_an_unlinked_range(first, unlinked):
    verdict = verify_archive(unlinked, first)
    assert not verdict.is_linked
    assert [(each.size, signers) for each, signers in verdict.retired] == [(96, (3,))]


def test_a_reader_is_warned_about_a_range_signed_with_retired_keys(unlinked):
    assert "retired keys (replicas 3)" in bft("journal", "show", unlinked, "--since", 2, "--until", 8)


# --- two histories


@pytest.mark.parametrize(("shown", "differs"), [(128, 128), (64, 64), (SIZE, 128)], ids=["same", "older", "later"])
def test_a_contradicting_checkpoint_adds_only_a_fork_proof_to_the_archive(
    history, other, first, tmp_path, shown, differs
):
    sync(archive := tmp_path / "archive", history.replicas(last=128))
    before = files_in(archive)
    with pytest.raises(VerificationFailed, match="the archive is unchanged"):
        sync(archive, other.replicas(last=shown, signers=(2, 3)))
    after = files_in(archive)
    (tmp_path / "proof").write_bytes(after.pop("public/two-histories"))
    assert after | {"cluster.epochs": b""} == before | {"cluster.epochs": b""}
    for path, epochs in ((archive, first), (archive / "public", history.epochs), (tmp_path / "proof", history.epochs)):
        with pytest.raises(TwoHistories, match=f"first {differs} batches") as raised:
            verify_archive(path, epochs)
        assert "(east, north)" in str(raised.value)
        assert "(south, west)" in str(raised.value)


@pytest.mark.parametrize("shown", [64, 128])
def test_a_forked_history_at_one_replica_stops_the_first_sync(history, other, first, tmp_path, shown, lies):
    with pytest.raises(VerificationFailed, match=f"two histories of the first {shown}"):
        sync(tmp_path, [*history.replicas(last=128)[:3], Replica(other, last=shown)])
    assert set(files_in(tmp_path)) == {"cluster.toml", "cluster.epochs", "public/two-histories"}
    assert lies() == {"two_histories: the cluster"}


@pytest.mark.parametrize("start", [1, 97])
def test_a_gap_is_not_filled_with_another_history(history, other, tmp_path, start):
    """The other history's checkpoint lies beyond the archive's, and so contradicts nothing by itself."""
    sync(tmp_path, history.replicas(129, 160, signers=(2, 3)))
    with pytest.raises(VerificationFailed, match=r"two histories of the first (96|128)"):
        sync(tmp_path, other.replicas(start))


def test_an_interrupted_sync_is_not_continued_with_another_history(history, other, tmp_path):
    class Ending(Replica):
        async def head(self, seq: int, size: int) -> tuple[bytes, bytes]:
            return await super().head(seq, size) if seq < 97 else (b"", b"")

    with pytest.raises(NoQuorum, match="batches 97 to 608"):
        sync(tmp_path, [Ending(history) for _ in range(4)])
    assert not (tmp_path / "public/checkpoint").exists()
    with pytest.raises(VerificationFailed, match="two histories of the first 96"):
        sync(tmp_path, other.replicas(last=128))


# --- damage


def flip(name: str, place: int = -1) -> Callable[[Path, History], object]:
    def change(archive: Path, _: History) -> None:
        content = bytearray((archive / name).read_bytes())
        content[place] ^= 1
        (archive / name).write_bytes(content)

    return change


def cut(name: str, count: int) -> Callable[[Path, History], object]:
    return lambda archive, _: os.truncate(archive / name, (archive / name).stat().st_size - count)


def remove(name: str) -> Callable[[Path, History], object]:
    return lambda archive, _: (archive / name).unlink()


EDITS: dict[str, Callable[[list[bytes]], list[bytes]]] = {
    "changed": lambda items: [items[0][:-1] + b"!", *items[1:]],
    "dropped": lambda items: items[1:],
    "doubled": lambda items: [items[0], items[0], *items[2:]],
    "swapped": lambda items: [items[1], items[0], *items[2:]],
}


def in_segment(edit: str, *, entries: bool) -> Callable[[Path, History], object]:
    """Alter a segment and fix its checksum, as a forger would."""

    def change(archive: Path, history: History) -> None:
        edge = merkle.Edge()
        for leaf in history.leaves[:32]:
            edge = edge.extended(leaf)
        leaves, records = history.leaves[32:64], EDITS[edit](history.records[32:64])
        head = Head(edge, tuple(EDITS[edit](leaves) if entries else leaves))
        (archive / "private/segments/001").write_bytes(b"".join(records) + head.trailer())

    return change


def in_bundle(edit: str) -> Callable[[Path, History], object]:
    """Forge a bundle, along with tiles that match it."""

    def change(archive: Path, history: History) -> None:
        leaves = EDITS[edit](history.leaves[256:512])
        (archive / "public/tile/entries/001").write_bytes(Tile(BUNDLES, 1).join(leaves))
        (archive / "public/tile/0/001").write_bytes(b"".join(map(merkle.leaf_hash, leaves)))
        (archive / "public/tile/1/000.p/2").write_bytes(merkle.root(history.leaves[:256]) + merkle.root(leaves))

    return change


def forge_line(archive: Path, history: History) -> None:
    text, line = history.note(SIZE, [2]), history.note(576, [3]).splitlines(keepends=True)[-1]
    (archive / "public/checkpoint").write_bytes(text + line)


def keep_first_keys(archive: Path, history: History) -> None:
    """Third-party tools would then accept the retired keys for every tree size."""
    (archive / "public/keys.json").write_bytes(published_keys(Epochs((history.world.config,))))


PRIVATE_DAMAGE = {
    **{f"a {edit} record": (in_segment(edit, entries=False), "segments/001") for edit in EDITS},
    **{f"a {edit} entry with its record": (in_segment(edit, entries=True), "segments/001") for edit in EDITS},
    "a missing segment": (remove("private/segments/005"), r"161 to 192\) is missing"),
    "a changed epoch-change proof": (flip("cluster.epochs", 99), "cluster.epochs"),
    "a changed hash": (flip("private/hashes", 0), "hashes does not match"),
    "a missing last segment": (remove("private/segments/018"), r"577 to 608\) is missing"),
    "a cut last segment": (cut("private/segments/018", 1), r"577 to 608\) is damaged"),
}
PUBLIC_DAMAGE = {
    **{f"a {edit} entry in a bundle": (in_bundle(edit), "entries|batch 25") for edit in EDITS},
    "a changed tile": (flip("public/tile/0/001"), "tile/0/001 does not match"),
    "a changed upper tile": (flip("public/tile/1/000.p/2"), "tile/1/000.p/2 does not match"),
    "a changed earlier partial tile": (flip("public/tile/0/002.p/64"), "002.p/64 does not match"),
    "a missing tile": (remove("public/tile/0/000"), "tile/0/000 is missing"),
    "a cut last bundle": (cut("public/tile/entries/002.p/96", 175), "entries/002.p/96"),
    "a forged line": (forge_line, "replica 3 did not sign"),
    "a changed list of ranges": (flip("public/ranges"), "ranges"),
    "a missing list of ranges": (remove("public/ranges"), "ranges is missing"),
    "a changed key of the archive": (flip("public/archive.vkey", -5), "archive.vkey"),
    "a changed key": (flip("public/keys.json", -30), "keys.json"),
    "the keys of an ended epoch alone": (keep_first_keys, "keys.json"),
}
DAMAGE = PRIVATE_DAMAGE | PUBLIC_DAMAGE


@pytest.mark.parametrize("name", DAMAGE)
def test_verify_finds_damage_and_a_repair_heals_it(history, first, whole, archive, name):
    damage, reason = DAMAGE[name]
    damage(archive, history)
    with pytest.raises(VerificationFailed, match=reason):
        verify_archive(archive, first)
    sync(archive, history.replicas(signers=(2, 3)), repair=True)
    assert files_in(archive) == files_in(whole)


@pytest.mark.parametrize("name", PUBLIC_DAMAGE)
def test_verify_finds_damage_in_a_copy_of_the_public_part(history, archive, name):
    damage, reason = PUBLIC_DAMAGE[name]
    damage(archive, history)
    with pytest.raises(VerificationFailed, match=reason):
        verify_archive(archive / "public", history.epochs)


def test_an_archive_that_has_lost_all_records_is_not_valid(first, archive):
    shutil.rmtree(archive / "private")
    with pytest.raises(VerificationFailed, match="private, which holds all records, is missing"):
        verify_archive(archive, first)


@pytest.mark.parametrize("name", ["public/ranges", "cluster.epochs"])
def test_a_named_pipe_in_the_archive_does_not_cause_a_hang(first, archive, name):
    (archive / name).unlink()
    os.mkfifo(archive / name)
    with pytest.raises(VerificationFailed, match=f"{name} is not a regular file"):
        verify_archive(archive, first)


def test_verifying_the_public_part_explains_where_to_get_missing_epoch_proofs(history, first, whole):
    assert not any(history.epochs.proofs[0][:60] in content for content in files_in(whole / "public").values())
    with pytest.raises(VerificationFailed, match=r"put a member's cluster\.epochs beside your cluster\.toml"):
        verify_archive(whole / "public", first)


def test_the_public_part_alone_proves_all_entries(history, whole):
    verdict = verify_archive(whole / "public", history.epochs)
    assert (verdict.coverage.batches, verdict.coverage.until_ns, verdict.has_records) == (SIZE, at(SIZE), False)


def mirror_during_a_sync(history: History, place: Path, later: list[Replica], newer: str) -> Path:
    """A mirror of 288 batches, of which the part `newer` was copied after a sync from the `later` replicas."""
    public = place / "archive/public"
    sync(public.parent, history.replicas(last=288, signers=(2, 3)))
    mirror = Path(shutil.copytree(public, place / "mirror"))
    sync(public.parent, later)
    (mirror / newer).rename(place / "older")
    (public / newer).rename(mirror / newer)
    return mirror


@pytest.mark.parametrize("newer", ["ranges", "tile"])
@pytest.mark.parametrize("kept", [(1, 320), (1, SIZE), (353, SIZE)], ids=["same tile", "next tile", "after a gap"])
def test_a_mirror_copied_during_a_sync_verifies_up_to_its_checkpoint(history, tmp_path, kept, newer):
    mirror = mirror_during_a_sync(history, tmp_path, history.replicas(*kept), newer)
    coverage = verify_archive(mirror, history.epochs).coverage
    assert (coverage.batches, coverage.until_ns, coverage.gaps) == (288, at(288), [])


@pytest.mark.parametrize("tile", ["entries/000", "entries/001.p/32", "0/001.p/32", "1/000.p/1"])
@pytest.mark.parametrize("damage", [flip, remove])
def test_newer_ranges_do_not_hide_earlier_damage_in_a_mirror(history, tmp_path, tile, damage):
    mirror = mirror_during_a_sync(history, tmp_path, history.replicas(last=320), "ranges")
    damage(f"tile/{tile}")(mirror, history)
    with pytest.raises(VerificationFailed, match=r"tile/|entries"):
        verify_archive(mirror, history.epochs)


def test_a_mirror_whose_ranges_contradict_its_checkpoint_is_reported_as_forked(history, other, archive, tmp_path):
    sync(tmp_path / "other", other.replicas())
    shutil.copy(tmp_path / "other/public/ranges", archive / "public")
    with pytest.raises(TwoHistories):
        verify_archive(archive / "public", history.epochs)


def test_forged_entries_before_a_gap_are_detected_in_the_public_part(history, other, first, tmp_path):
    sync(tmp_path / "forged", other.replicas(last=64))
    for start, last in ((1, 64), (257, SIZE)):
        sync(tmp_path / "true", history.replicas(start, last))
    shutil.copytree(tmp_path / "forged/public/tile", tmp_path / "true/public/tile", dirs_exist_ok=True)
    with pytest.raises(VerificationFailed, match="up to 64 are not"):
        verify_archive(tmp_path / "true/public", first)


def test_an_archive_truncated_before_its_checkpoint_fails_verification(history, first, archive, tmp_path):
    sync(tmp_path / "short", history.replicas(last=576, signers=(2, 3)))
    shutil.copy(archive / "public/checkpoint", tmp_path / "short/public")
    with pytest.raises(VerificationFailed, match="does not include batch 608"):
        verify_archive(tmp_path / "short", first)


def test_a_checkpoint_from_a_different_history_is_rejected(history, other, archive):
    (archive / "public/checkpoint").write_bytes(other.note(SIZE))
    (archive / "public/archive.vkey").unlink()
    with pytest.raises(VerificationFailed, match="not the checkpoint of the archive's entries"):
        verify_archive(archive / "public", history.epochs)


def test_a_signed_entry_that_contradicts_its_record_is_found(history, first, tmp_path):
    lie = History(history.world, 32, alter=lambda entry: entry._replace(outcomes=bytes(32)))
    sync(tmp_path, lie.replicas())
    with pytest.raises(VerificationFailed, match="batch 1 contradicts"):
        verify_archive(tmp_path, first)


def test_a_repair_preserves_a_signed_contradiction_instead_of_treating_it_as_damage(history, first, tmp_path):
    lie = History(history.world, 32, alter=lambda entry: entry._replace(outcomes=bytes(32)))
    sync(tmp_path, lie.replicas())
    sync_archive(tmp_path, Origin.offline(tmp_path, None, None), repair=True)
    with pytest.raises(VerificationFailed, match=r"contradicts its record's outcomes$"):
        verify_archive(tmp_path, first)


def test_a_lost_public_part_is_rebuilt_without_data_from_the_replicas(history, first, archive):
    shutil.rmtree(archive / "public")
    replicas = history.replicas(SIZE + 1, signers=(2, 3))
    with pytest.raises(VerificationFailed, match="--repair"):
        sync(archive, replicas)
    sync(archive, replicas, repair=True)
    assert verify_archive(archive, first).coverage.batches == SIZE


def test_a_lost_segment_can_be_restored_from_another_archive(history, first, whole, archive):
    (archive / "private/segments/001").unlink()
    replicas = history.replicas(289, signers=(2, 3))
    sync(archive, replicas, repair=True)
    assert [gap[:2] for gap in verify_archive(archive, first).coverage.gaps] == [(33, 64)]
    shutil.copy(whole / "private/segments/001", archive / "private/segments")
    sync(archive, replicas)
    assert verify_archive(archive, first).coverage.batches == SIZE


def test_a_flipped_bit_loses_one_batch_and_can_be_repaired_offline(history, tmp_path):
    archive = putting(20).archive(tmp_path / "archive")
    flip("private/segments/001", 20)(archive, history)
    export = "journal", "export", archive, "--to", tmp_path / "journal.db"
    assert "added 23 batches" in bft(*export, code=8)
    assert "put(key='k', value='20')" in bft("journal", "show", archive, "--since", "2020-01-01", code=8)
    assert "is missing batches 9 to 9" in bft("journal", "sync", archive, "--repair", code=13)
    assert "missing the batches 9 to 9" in bft(*export, code=13)


PARTS = ["public/checkpoint", "public/ranges", "public/tile", "private/ranges", "private/hashes", "private/segments"]


@pytest.fixture(scope="module")
def ages(history, tmp_path_factory):
    """One archive, when it had 64 batches and when it had 128."""
    old, new = tmp_path_factory.mktemp("old"), tmp_path_factory.mktemp("new") / "archive"
    sync(old, history.replicas(last=64))
    sync(Path(shutil.copytree(old, new)), history.replicas(last=128))
    return old, new


@pytest.mark.parametrize("mask", range(1 << len(PARTS)))
def test_repairing_a_copy_made_during_a_sync_keeps_its_segments(history, ages, tmp_path, mask):
    copy = Path(shutil.copytree(ages[0], tmp_path / "copy"))
    newer = {part for place, part in enumerate(PARTS) if mask >> place & 1}
    for part in newer:
        if (copy / part).is_dir():
            shutil.copytree(ages[1] / part, copy / part, dirs_exist_ok=True)
        else:
            shutil.copy(ages[1] / part, copy / part)
    signing = {"public/checkpoint", "public/ranges", "private/ranges"}
    expected = 128 if "private/segments" in newer and newer & signing else 64
    if newer >= signing and not newer & {"private/segments", "private/hashes", "public/tile"}:
        expected = 0  # no signature covers the old segments
    opened = Archive.open(copy, history.epochs)
    assert (
        sum([not isinstance(each, range) for part in opened.ranges for each in opened.read(part[0], part[-1])])
        == expected
    )
    sync_archive(copy, Origin.offline(copy, None, None), repair=True)
    assert verify_archive(copy, history.epochs).coverage.batches == expected
    sync(copy, history.replicas(129, 160, signers=(2, 3)), repair=True)
    assert verify_archive(copy, history.epochs).coverage.batches >= 64 + 32


def test_a_repair_rejects_another_cluster_even_if_the_pin_is_lost(archive, tmp_path):
    (archive / "cluster.toml").unlink()
    before = files_in(archive)
    with pytest.raises(ConfigurationError, match="none of its checkpoints is signed"):
        sync(archive, History(make_world(tmp_path / "cluster"), 32).replicas(), repair=True)
    assert files_in(archive) == before


def test_damage_in_a_partial_tile_does_not_spread_to_the_next_tile(history, first, tmp_path):
    sync(tmp_path, history.replicas(last=128))
    flip("public/tile/0/000.p/128")(tmp_path, history)
    sync(tmp_path, history.replicas(signers=(2, 3)))
    assert verify_archive(tmp_path, first).coverage.batches == SIZE


# --- third-party tools


def test_the_tlog_scales_library_verifies_the_checkpoint_inclusion_and_consistency(history, whole):
    reader = TilesReader(LocalBackend(whole / "public"))
    checkpoint = reader.get_checkpoint()
    epoch = json.loads((whole / "public/keys.json").read_text())["epochs"][-1]
    keys = VkeySet(*[Vkey.from_string(each["key"]) for each in epoch["keys"]])
    assert (epoch["first_size"], epoch["last_size"]) == (128, None)
    assert len(keys.verify(checkpoint.signatures, checkpoint)) == epoch["signatures_needed"] == 2
    assert reader.calculate_root_hash() == checkpoint.root_hash
    for index in (*range(0, SIZE, 37), 255, 256, SIZE - 1):
        entry = reader.get_entry(index)
        assert entry == history.leaves[index]
        reader.get_inclusion_proof(index, SIZE).check(merkle.leaf_hash(entry), checkpoint.root_hash)
        old = merkle.root(history.leaves[: index + 1])
        reader.get_consistency_proof(index + 1, SIZE).check(old, checkpoint.root_hash)
