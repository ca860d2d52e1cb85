"""A cluster needs its service's source only when code is introduced, and its replicas log the service's lines."""

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bft.errors import ExitCode
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster, kill, stop, wait_until
from tests.helpers.processes.shop import SERVICE, ShopCode, call

pytestmark = pytest.mark.e2e

LOGGING = "import logging; logging.basicConfig(force=True); logging.info('refunded %s', item); print('printed')"


@pytest.fixture
def source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ShopCode:
    """The service's code in the current directory, and on no path."""
    code = ShopCode(tmp_path / "code")
    monkeypatch.chdir(code.directory)
    return code


@pytest.fixture
def town(source: ShopCode) -> Iterator[ProcessCluster]:
    """A cluster that is not founded yet.  Its directory has the name of the module next to it."""
    cluster = ProcessCluster(source.directory / "shop")
    yield cluster
    stop(cluster)


def start(town: ProcessCluster) -> None:
    town.bft("cluster", "init", town.directory, "--service", SERVICE, "--base-port", str(free_base_port(7)))
    town.up()


def service_lines(town: ProcessCluster, replica: int) -> list[str]:
    """Return the service's lines, and the line with which each of the replica's processes begins to serve."""
    lines = map(json.loads, (town.replica(replica) / launcher.LOG_FILE).read_text().splitlines())
    return [line["event"] for line in lines if line.get("logger") in ("root", "stdout") or line["event"] == "serving"]


def lines_of_calls(town: ProcessCluster, replica: int) -> list[str]:
    return [line for line in service_lines(town, replica) if line not in ("imported", "serving")]


def test_a_calls_lines_appear_once_across_a_restart_and_an_upgrade(town: ProcessCluster, source: ShopCode) -> None:
    source.install(refund=LOGGING)
    start(town)
    call(town, "refund", "item=vase")
    wait_until(lambda: all(lines_of_calls(town, replica) for replica in range(4)))
    town.bft("cluster", "restart", town.directory, "--together")
    source.install(refund=LOGGING, price=1)
    with (source.directory / "shop.py").open("a") as file:
        file.write("print('imported')\n")
    told = town.bft("release", SERVICE) + town.bft("cluster", "upgrade", town.directory)
    assert not {"imported", "printed"} & set(told.split())
    call(town, "refund", "item=lamp")
    expected = ["refunded vase", "printed", "refunded lamp", "printed"]
    wait_until(lambda: all(len(lines_of_calls(town, replica)) >= len(expected) for replica in range(4)))
    for replica in range(4):
        assert lines_of_calls(town, replica) == expected
        # The replica that is restarted last has switched by then, so two of its processes import the release.
        starts = [line for line in service_lines(town, replica) if line in ("imported", "serving")]
        since_switch = starts[starts.index("imported") :]
        assert since_switch in (["imported", "serving"], ["imported", "serving"] * 2)


@pytest.mark.slow
def test_edited_source_is_never_imported_by_a_start(
    town: ProcessCluster, source: ShopCode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    start(town)
    source.install(version=2, price=2)
    town.bft("cluster", "upgrade", town.directory)
    town.bft("backup", town.directory, "--out", tmp_path / "backup")
    stop(town)
    (source.directory / "shop.py").write_text(f"open({str(tmp_path / 'imported')!r}, 'w')")
    monkeypatch.setenv("PYTHONPATH", f"{source.directory}:{ENVIRONMENT['PYTHONPATH']}")
    monkeypatch.syspath_prepend(source.directory)
    shutil.rmtree(town.replica(3) / "data")
    with subprocess.Popen([sys.executable, "-m", "bft.replica", town.replica(0)], stderr=subprocess.PIPE) as supervised:
        assert supervised.stderr is not None
        assert any(b'"serving"' in line for line in supervised.stderr)
        supervised.terminate()
    assert "differs from the approved release" in town.up()
    town.bft("settings", "show", "--cluster", town.directory)
    wait_until(lambda: not town.status()["findings"])
    assert call(town, "sell", "item=vase") == "2"
    restored = ProcessCluster(tmp_path / "restored")
    port = str(free_base_port(7))
    town.bft("restore", tmp_path / "backup", "--cluster", town.directory, "--out", restored.directory, "-p", port)
    stop(town)
    try:
        restored.up()
        assert call(restored, "sell", "item=vase") == "2"
    finally:
        stop(restored)
    assert not (tmp_path / "imported").exists()


@pytest.mark.slow
def test_a_replica_that_is_wiped_after_an_approved_override_does_not_run_the_faulty_release(
    town: ProcessCluster, source: ShopCode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", ENVIRONMENT["PYTHONPATH"])
    source.install(refund="library.end_process(1)")
    start(town)
    town.bft("backup", town.directory, "--out", tmp_path / "backup")  # a checkpoint, so that the first batches go
    before = max(each["stable_checkpoint"] for each in town.status()["replicas"])
    call(town, "refund", "item=vase", code=ExitCode.UNAVAILABLE)
    wait_until(lambda: sum(launcher.find(town.replica(replica)) is None for replica in range(4)) >= 2)
    source.install()
    town.bft("cluster", "restart", town.directory, "--together", "--override")
    town.bft("cluster", "upgrade", town.directory)
    assert all(each["stable_checkpoint"] > before for each in town.status()["replicas"])
    kill(town, 3)
    shutil.rmtree(town.replica(3) / "data")
    monkeypatch.chdir(tmp_path)
    town.up()
    wait_until(lambda: not town.status()["findings"])
    kill(town, 2)
    assert call(town, "sell", "item=vase") == "100"
