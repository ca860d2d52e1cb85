"""The output of `bft journal sync` and `verify`, with a replica's directory as the source."""

import json
import shutil
from pathlib import Path

import pytest

from bft.errors import ExitCode
from tests import archives
from tests.archives import History, make_world


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    directory = tmp_path_factory.mktemp("cluster")
    return directory, History(make_world(directory), 128)


@pytest.fixture
def journal(made, tmp_path, monkeypatch) -> Path:
    """The journal of `replica`, a stopped replica in the current directory."""
    directory, history = made
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("BFT_CLUSTER", raising=False)
    (path := Path(shutil.copytree(directory / "replica-0", "replica"), "data/journal")).mkdir(parents=True)
    for first, content in history.segments.items():
        (path / f"{first:016}").write_bytes(content)
    (path / "checkpoint").write_bytes(history.note(128))
    return path


def test_verify_says_until_when_the_archive_is_complete_and_whose_keys_it_trusts(bft, journal, made):
    assert bft("journal", "sync", "archive", "--from", "replica").code == 0
    code, out, err = bft("journal", "verify", "archive")
    assert (code, out.splitlines()[:3]) == (
        0,
        [
            "valid: all 128 batches until 2027-01-15 08:02:08 UTC",
            "signed by replicas 0, 1 of epoch 0 (east, north)",
            "taken on trust:",
        ],
    )
    assert "archive's own copy" in err
    assert bft("journal", "verify", "archive", "--cluster", made[0]).err == ""


def test_a_damaged_segment_of_the_replica_is_a_gap_and_hides_no_later_one(bft, journal):
    (journal / f"{1:016}").write_bytes(b"damaged")
    gap = "gap: the archive is missing batches 1 to 32, before 2027-01-15 08:00:33 UTC"
    for command in (("sync", "archive", "--from", "replica"), ("verify", "archive")):
        code, out, err = bft("journal", *command)
        assert (code, "96 of the 128 batches" in out, gap in err) == (ExitCode.GAP, True, True)
    assert json.loads(bft("journal", "verify", "archive", "--json").out)["gaps"][0]["last"] == 32


def test_a_replica_without_a_signed_journal_says_so(bft, journal):
    (journal / "checkpoint").unlink()
    code, _, err = bft("journal", "sync", "archive", "--from", "replica")
    assert (code, "has no signed journal yet" in err) == (ExitCode.FAILED, True)


@pytest.mark.parametrize("command", ["verify", "show"])
def test_an_archive_whose_first_sync_failed_asks_for_a_sync_and_not_for_cluster_toml(bft, journal, command):
    (journal / "checkpoint").unlink()
    bft("journal", "sync", "archive", "--from", "replica")
    assert "run `bft journal sync`" in bft("journal", command, "archive").err


def test_a_sync_from_the_data_directory_says_which_directory_to_name(bft, journal):
    code, _, err = bft("journal", "sync", "archive", "--from", "replica/data")
    assert (code, "specify a replica's directory" in err) == (ExitCode.ENVIRONMENT, True)


def test_an_old_checkpoint_is_pointed_out(bft, journal, monkeypatch):
    monkeypatch.setattr("time.time_ns", lambda: archives.BEGAN_NS + 130 * archives.SECOND)
    assert bft("journal", "sync", "archive", "--from", "replica").err.startswith("trusting the replica's own")
    assert bft("journal", "sync", "archive", "--from", "replica").err == ""
    monkeypatch.setattr("time.time_ns", lambda: archives.BEGAN_NS + 3600 * archives.SECOND)
    assert "--fresh" in bft("journal", "sync", "archive", "--from", "replica").err


def test_two_histories_end_sync_and_verify_with_the_names_of_the_members(bft, journal, made):
    bft("journal", "sync", "archive", "--from", "replica")
    (journal / "checkpoint").write_bytes(History(made[1].world, 64, value=lambda _: b"stolen").note(64, (1, 2)))
    for command in (("sync", "archive", "--from", "replica"), ("verify", "archive")):
        code, _, err = bft("journal", *command)
        assert code == ExitCode.VERIFICATION
        assert "(north, south) signed one, and replicas 0, 1 of epoch 0 (east, north) signed another" in err
