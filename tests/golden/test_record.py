"""`make golden` protects the files of a release."""

from pathlib import Path

import pytest

from tests.golden import record
from tests.golden.files import is_released


@pytest.mark.parametrize("version", ["0.1.0", "0.1.1.dev0", "0.1.10.dev0"])
def test_overwrite_leaves_the_folder_of_a_released_version_alone(
    version: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    recorded = tmp_path / "0.1" / "file"
    recorded.parent.mkdir()
    recorded.write_text("released")
    monkeypatch.setattr(record, "PRESENT", recorded.parent)
    monkeypatch.setattr("bft.__version__", version)
    monkeypatch.setattr("sys.argv", ["record", "--overwrite"])
    with pytest.raises(SystemExit, match="2"):
        record.main()
    assert "0.1 is released" in capsys.readouterr().err
    assert recorded.read_text() == "released"


def test_a_minor_version_in_development_does_not_count_as_released() -> None:
    assert not is_released("0.2.0.dev0")
