"""`bft replica check-service` imports a service as a replica would, and a restart makes the same check."""

from pathlib import Path

import pytest

from bft.errors import ExitCode
from bft.releases.kept import keep
from bft.releases.release import Release
from bft.storage.release_note import ReleaseNote
from tests.helpers.processes.shop import SERVICE, ShopCode, make_shop
from tests.helpers.releases import code_digest

OLD = Release.of_files(
    "shop", {b"": b"from bft.service import Service\nclass Shop(Service):\n  def __init__(self): import old_library"}
)


@pytest.fixture
def code(tmp_path, monkeypatch) -> ShopCode:
    code = ShopCode(tmp_path / "code")
    monkeypatch.setenv("BFT_RELEASE_PATH", str(code.directory))
    return code


def test_a_service_on_the_release_path_is_imported(bft, code):
    assert bft("replica", "check-service", SERVICE).code == ExitCode.OK


def test_a_missing_library_is_named(bft, code):
    with (code.directory / "shop.py").open("a") as source:
        source.write("\nimport missing_library\n")
    result = bft("replica", "check-service", SERVICE)
    assert result.code == ExitCode.CONFIGURATION
    assert "missing_library" in result.err


@pytest.fixture
def replica(code, tmp_path) -> Path:
    """A replica that has the installed release as the successor of one whose library is missing."""
    directory = make_shop(tmp_path / "shop").replica(2)
    (directory / "data").mkdir(exist_ok=True)
    keep(directory / "data", OLD)
    ReleaseNote(approved=(OLD.digest, code_digest(SERVICE))).write(directory / "data")
    return directory


def test_the_release_in_force_is_refused_until_its_library_is_installed(bft, code, replica):
    assert f"replica 2 needs the release {OLD.digest[:12]}" in bft("replica", "check-service", SERVICE, replica).err
    (code.directory / "old_library.py").touch()
    assert bft("replica", "check-service", SERVICE, replica).code == ExitCode.OK


@pytest.mark.parametrize(("checkpoint", "expected"), [(0, ExitCode.CONFIGURATION), (128, ExitCode.OK)])
def test_a_replaced_release_is_needed_until_a_later_checkpoint_is_saved(bft, replica, checkpoint, expected):
    data = replica / "data"
    ReleaseNote.read(data).after(5, (code_digest(SERVICE),)).once_saved(checkpoint).write(data)
    assert bft("replica", "check-service", SERVICE, replica).code == expected


def test_a_release_that_cannot_be_loaded_can_be_overridden(bft, replica):
    assert bft("replica", "check-service", SERVICE, replica, "--override").code == ExitCode.OK


@pytest.mark.parametrize(("in_force_since", "expected"), [(0, ExitCode.OK), (9, ExitCode.CONFIGURATION)])
def test_an_overridden_release_is_needed_only_once_it_is_put_in_force_again(bft, replica, in_force_since, expected):
    note = ReleaseNote.read(replica / "data").overriding(OLD.digest, code_digest(SERVICE))
    note.after(9, (OLD.digest,), in_force_since).write(replica / "data")
    assert bft("replica", "check-service", SERVICE, replica).code == expected


def test_a_restart_stops_nothing_if_a_needed_release_cannot_be_loaded(bft, replica):
    result = bft("cluster", "restart", replica.parent, "--together")
    assert (result.code, result.out) == (ExitCode.CONFIGURATION, "")
    assert "old_library" in result.err


def test_a_restart_stops_nothing_if_the_service_is_not_installed(bft, code, replica):
    (code.directory / "shop.py").unlink()
    result = bft("cluster", "restart", replica.parent, "--together")
    assert (result.code, result.out) == (ExitCode.CONFIGURATION, "")


def test_the_key_value_store_has_no_release_to_override(bft, tmp_path):
    bft("cluster", "init", tmp_path / "store")
    refused = bft("replica", "override", tmp_path / "store" / "replica-0", OLD.digest)
    assert (refused.code, "built-in key-value service" in refused.err) == (ExitCode.CONFIGURATION, True)
