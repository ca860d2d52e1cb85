"""A replica imports only one release, and trusts only the digest of a file."""

import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any, get_args, get_type_hints

import pytest

from bft.common.config.replica import Durability
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.loader import ServiceNotFound
from bft.releases.kept import keep, kept_at
from bft.releases.release import Release
from bft.replica.local_releases import LocalReleases, inspect_installed
from bft.replica.release_keeper import ReleaseKeeper
from bft.storage.release_note import ReleaseNote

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
def durability() -> Durability:
    return Durability.FSYNC


@pytest.fixture
def releases(durability: Durability, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalReleases]:
    """NEW is installed, and the data directory keeps OLD."""
    (tmp_path / "new.zip").write_bytes(NEW.as_zip())
    monkeypatch.setenv("BFT_RELEASE_PATH", str(tmp_path / "new.zip"))
    keep(tmp_path, OLD)
    cluster = SimpleNamespace(service="lending:Library", service_options={}, release=OLD.digest)
    config: Any = SimpleNamespace(
        cluster=cluster, cluster_file=tmp_path / "cluster.toml", data=tmp_path, durability=durability
    )
    with closing(LocalReleases(config)) as local:
        yield local


def test_nothing_is_imported_before_a_state_names_its_release(releases: LocalReleases) -> None:
    releases.first_service()
    releases.installed_declarations(NEW.digest, 1)
    assert "lending" not in sys.modules


def test_the_release_in_force_is_imported_instead_of_the_installed_one(releases: LocalReleases) -> None:
    releases.load(OLD.digest)
    loan, _ = get_args(get_type_hints(sys.modules["lending"].lend)["loan"])
    assert loan().days == 1


def test_a_failed_import_is_not_repeated_and_rules_out_any_other(
    releases: LocalReleases, tmp_path: Path, capsys
) -> None:
    broken = Release.of_files("lending", {b"": b"print('an effect'); import a_missing_library"})
    keep(tmp_path, broken)
    for _ in range(2):
        with pytest.raises(ServiceNotFound, match=r"a_missing_library.*restart"):
            releases.load(broken.digest)
    assert (capsys.readouterr().out, releases.imported) == ("an effect\n", broken.digest)


@pytest.mark.parametrize("durability", [Durability.MEMORY])
def test_a_replica_without_a_disk_runs_only_the_installed_release(releases: LocalReleases) -> None:
    assert releases.available() == [NEW.digest]
    with pytest.raises(ServiceNotFound, match="only the installed release"):
        releases.require(OLD.digest)


def test_other_code_under_the_name_of_a_release_is_not_loaded(releases: LocalReleases, tmp_path: Path) -> None:
    kept_at(tmp_path, OLD.digest).write_bytes(NEW.as_zip())
    with pytest.raises(ServiceNotFound, match="BFT_RELEASE_PATH"):
        releases.require(OLD.digest)


def test_a_damaged_copy_is_rewritten_from_memory(releases: LocalReleases, tmp_path: Path) -> None:
    kept_at(tmp_path, NEW.digest).write_bytes(b"damaged")
    (tmp_path / "new.zip").unlink()
    releases.keep(NEW.digest)
    assert kept_at(tmp_path, NEW.digest).read_bytes() == NEW.as_zip()


@pytest.mark.parametrize(
    ("in_force", "durability", "forms"),
    [
        (OLD, Durability.FSYNC, [NEW]),
        (OLD.unconfined(), Durability.FSYNC, [NEW.unconfined(), NEW]),
        (NEW.unconfined(), Durability.FSYNC, [NEW.unconfined(), NEW]),
        (NEW.unconfined(), Durability.MEMORY, [NEW.unconfined()]),
    ],
)
def test_both_forms_are_installed_while_the_cluster_can_approve_either(releases, in_force, forms, tmp_path) -> None:
    keep(tmp_path, in_force)
    ReleaseNote(approved=(in_force.digest,)).write(tmp_path)
    assert [each.release for each in inspect_installed(releases.config)] == forms


@pytest.mark.parametrize("successors", [(), (NEW.digest,)], ids=["lagging", "has seen the approval"])
def test_an_override_of_an_unconfined_release_is_unconfined_at_every_replica(releases, successors, tmp_path) -> None:
    replaced = OLD.unconfined()
    keep(tmp_path, replaced)
    ReleaseNote(approved=(replaced.digest, *successors)).overriding(replaced.digest, NEW.digest).write(tmp_path)
    state = ReplicatedState(releases.first_service())
    ReleaseKeeper(releases, state, tmp_path)
    assert state.release.own.overrides[replaced.digest].code == NEW.unconfined().digest
