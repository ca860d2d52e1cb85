"""The output of `bft journal sync` and `verify`, with a replica's directory as the source."""

import json
import shutil
from pathlib import Path

import pytest

from bft.errors import ExitCode
from tests.helpers.execution.archives import History, make_world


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


def test_verify_reports_the_archive_coverage_and_the_keys_it_trusts(bft, journal, made):
    assert bft("journal", "sync", "archive", "--from", "replica").code == 0
    code, out, err = bft("journal", "verify", "archive", "--cluster", made[0])
    assert (code, out.splitlines()[:3]) == (
        0,
        [
            "valid: all 128 batches until 2027-01-15 08:02:08 UTC",
            "signed by replicas 0, 1 of epoch 0 (east, north)",
            "taken on trust:",
        ],
    )
    assert err == ""


@pytest.mark.parametrize(
    "command",
    [
        "journal verify archive",
        "journal show archive",
        "journal replay archive",
        "journal releases archive",
        "journal export archive --to journal.db",
        "receipt make archive --seq 2 --out receipt",
    ],
)
def test_an_archive_is_never_judged_by_its_own_keys(bft, journal, command):
    assert bft("journal", "sync", "archive", "--from", "replica").code == 0
    code, out, err = bft(*command.split())
    assert (code, out) == (2, "")
    assert "--cluster" in err


def test_a_damaged_segment_leaves_a_gap_but_later_segments_are_archived(bft, journal, made):
    (journal / f"{1:016}").write_bytes(b"damaged")
    gap = "gap: the archive is missing batches 1 to 32, before 2027-01-15 08:00:33 UTC"
    for command in (("sync", "archive", "--from", "replica"), ("verify", "archive", "--cluster", made[0])):
        code, out, err = bft("journal", *command)
        assert (code, "96 of the 128 batches" in out, gap in err) == (ExitCode.GAP, True, True)
    assert json.loads(bft("journal", "verify", "archive", "--json", "--cluster", made[0]).out)["gaps"][0]["last"] == 32


def test_sync_reports_that_a_replica_has_no_signed_journal_yet(bft, journal):
    (journal / "checkpoint").unlink()
    code, _, err = bft("journal", "sync", "archive", "--from", "replica")
    assert (code, "has no signed journal yet" in err) == (ExitCode.FAILED, True)


@pytest.mark.parametrize("command", ["verify", "show"])
def test_commands_suggest_syncing_again_after_the_first_sync_failed(bft, journal, made, command):
    (journal / "checkpoint").unlink()
    bft("journal", "sync", "archive", "--from", "replica")
    assert "run `bft journal sync`" in bft("journal", command, "archive", "--cluster", made[0]).err


def test_syncing_from_the_data_directory_suggests_the_replica_directory_instead(bft, journal):
    code, _, err = bft("journal", "sync", "archive", "--from", "replica/data")
    assert (code, "specify a replica's directory" in err) == (ExitCode.ENVIRONMENT, True)


def test_only_the_first_sync_trusts_the_keys_of_the_replica(bft, journal):
    assert bft("journal", "sync", "archive", "--from", "replica").err.startswith("trusting the replica's own")
    assert bft("journal", "sync", "archive", "--from", "replica").err == ""


def test_a_forked_journal_fails_sync_and_verify_and_identifies_the_signers(bft, journal, made):
    bft("journal", "sync", "archive", "--from", "replica")
    (journal / "checkpoint").write_bytes(History(made[1].world, 64, value=lambda _: b"stolen").note(64, (1, 2)))
    for command in (("sync", "archive", "--from", "replica"), ("verify", "archive", "--cluster", made[0])):
        code, _, err = bft("journal", *command)
        assert code == ExitCode.VERIFICATION
        assert "(north, south) signed one, and replicas 0, 1 of epoch 0 (east, north) signed another" in err
