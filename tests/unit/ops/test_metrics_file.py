"""A lie reaches the log and the metrics file immediately, and stays in the file."""

import pytest

from bft.client.lie_metrics import split_exposition
from bft.client.lies import LIES, Lie, LieKind
from bft.ops.journal.metrics import registry_of
from bft.ops.journal.sync import Synced
from bft.ops.metrics_file import exporting_lies, write_metrics

pytestmark = pytest.mark.usefixtures("lies")

STATUS = registry_of(Synced(0, 0, None, 0, ""))
SOURCE = 'the witness a"b\\c}'


def test_a_lie_is_written_immediately_and_survives_restarts_until_the_file_is_deleted(tmp_path):
    file = tmp_path / "archive.prom"
    write_metrics(file, STATUS)
    _, status = split_exposition(file.read_text())
    assert b"bft_archive_size 0" in status
    with exporting_lies(file, pytest.fail):
        LIES.report(LieKind.WITNESS, SOURCE)
    expected = {Lie("witness", SOURCE): LIES.times()[Lie("witness", SOURCE)]}, status
    assert split_exposition(file.read_text()) == expected
    LIES.clear()
    write_metrics(file, STATUS)
    assert split_exposition(file.read_text()) == expected
    file.unlink()
    write_metrics(file, STATUS)
    assert split_exposition(file.read_text()) == ({}, status)


def test_a_damaged_file_is_replaced(tmp_path):
    file = tmp_path / "archive.prom"
    file.write_bytes(b"\xff not a number\nbft_lie_timestamp_seconds 1\n")
    write_metrics(file)
    assert all(line.startswith("#") for line in file.read_text().splitlines())


@pytest.mark.parametrize("kind", LieKind)
def test_a_repeated_lie_is_logged_once_per_interval_even_if_the_file_is_unwritable(kind, tmp_path, caplog, monkeypatch):
    warnings: list[str] = []
    with exporting_lies(tmp_path / "missing" / "file", warnings.append):
        for source in ("north", "north", "south"):
            LIES.report(kind, source)
        monkeypatch.setattr("bft.client.lies.REPEAT_S", 0)
        LIES.report(kind, "north")
    assert [line.split()[0] for line in caplog.messages] == ["north", "south", "north"]
    assert len(warnings) == 3
