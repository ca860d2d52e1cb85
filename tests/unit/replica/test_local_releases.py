"""A replica imports one release at a time, and trusts only the digest of a file."""

import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any, get_args, get_type_hints

import pytest

from bft.common.releases.kept import keep, kept_at
from bft.common.releases.release import Release
from bft.protocol.contract.loader import ServiceNotFound
from bft.replica.local_releases import LocalReleases

SOURCE = b"""
from typing import Optional
from bft.service import Record, Service

class Loan(Record):
    days: int = %d

def lend(loan: Optional["Loan"]) -> None: ...

class Library(Service): ...
"""
OLD, NEW = [Release.of_files("lending", {b"": SOURCE % days}) for days in (1, 2)]


@pytest.fixture
def releases(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalReleases]:
    """NEW is installed, and the data directory keeps OLD."""
    (tmp_path / "new.zip").write_bytes(NEW.as_zip())
    monkeypatch.setenv("BFT_RELEASE_PATH", str(tmp_path / "new.zip"))
    keep(tmp_path, OLD)
    cluster = SimpleNamespace(service="lending:Library", service_options={}, release=OLD.digest)
    config: Any = SimpleNamespace(cluster=cluster, data=tmp_path)
    with closing(LocalReleases(config)) as local:
        yield local


def test_imports_and_forward_references_resolve_to_the_loaded_release(releases: LocalReleases) -> None:
    days = []
    for release in (NEW, OLD, NEW, OLD):
        releases.load(release.digest)
        loan, _ = get_args(get_type_hints(sys.modules["lending"].lend)["loan"])
        days.append(loan().days)
    assert days == [2, 1, 2, 1]


def test_other_code_under_the_name_of_a_release_is_not_loaded(releases: LocalReleases, tmp_path: Path) -> None:
    kept_at(tmp_path, OLD.digest).write_bytes(NEW.as_zip())
    with pytest.raises(ServiceNotFound, match="BFT_RELEASE_PATH"):
        releases.load(OLD.digest)


def test_a_damaged_copy_is_rewritten_from_memory(releases: LocalReleases, tmp_path: Path) -> None:
    kept_at(tmp_path, NEW.digest).write_bytes(b"damaged")
    (tmp_path / "new.zip").unlink()
    releases.keep(NEW.digest)
    assert kept_at(tmp_path, NEW.digest).read_bytes() == NEW.as_zip()
