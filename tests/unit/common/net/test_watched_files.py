"""Files that are replaced under a running process."""

from pathlib import Path

from bft.common.net import watched_files
from bft.common.net.watched_files import WatchedFiles
from bft.errors import ConfigurationError


def test_files_are_cached_until_a_symlink_in_their_path_is_swapped(tmp_path):
    """This is how Kubernetes replaces the files of a Secret."""
    for version in ("one", "two"):
        (tmp_path / version).mkdir()
        (tmp_path / version / "file").write_text(version)
    (tmp_path / "..data").symlink_to("one")
    (path := tmp_path / "file").symlink_to("..data/file")
    files = WatchedFiles([path], lambda: [path.read_text()], ["one"], print)
    assert files.latest() is files.latest()
    (tmp_path / "next").symlink_to("two")
    (tmp_path / "next").replace(tmp_path / "..data")
    assert files.latest() == ["two"]


def test_a_load_is_discarded_if_the_file_changes_during_it(tmp_path):
    path: Path = tmp_path / "file"
    path.write_text("first")

    def load() -> str:
        if (text := path.read_text()) == "first":
            path.write_text("second")
        return text

    files = WatchedFiles([path], load, "old", print)
    assert [files.latest(), files.latest()] == ["old", "second"]


def test_an_invalid_file_is_retried_and_reported_only_once(tmp_path, monkeypatch):
    monkeypatch.setattr(watched_files, "RETRY_S", 0)
    verdicts = [True, False, False]
    warnings: list[str] = []

    def load() -> str:
        if not verdicts.pop():
            raise ConfigurationError("not valid yet")
        return "new"

    files = WatchedFiles([tmp_path], load, "old", warnings.append)
    assert [files.latest() for _ in range(3)] == ["old", "old", "new"]
    assert warnings == ["not valid yet"]
