"""Releases that the real 0.5.0 has founded or proposed run as they did, until the members confine them."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from bft.errors import ExitCode
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from tests.helpers.processes.cluster import ProcessCluster, stop, wait_until
from tests.helpers.processes.old_releases import UNCONFINED_VERSION, MissingHistory, Release, old_release
from tests.helpers.processes.shop import SERVICE, ShopCode, call
from tests.helpers.programs import skip_unless_required
from tests.helpers.releases import release_of
from tests.upgrade.mixed_cluster import PATIENT

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

FROM_A_SET = "list(set([8, 1, 16, 3]))[0]"  # 8 in the order of the hashes, and 1 in a confined release


@pytest.fixture
def old(code: ShopCode) -> Release:
    try:
        return old_release(UNCONFINED_VERSION).with_service(code.directory)
    except MissingHistory as error:
        skip_unless_required(str(error))


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[ProcessCluster]:
    yield ProcessCluster(tmp_path / "c")
    for directory in ("c", "restored"):
        stop(ProcessCluster(tmp_path / directory))


def start_old(old: Release, shop: ProcessCluster) -> None:
    old.bft("cluster", "init", shop.directory, "--service", SERVICE, "--base-port", str(free_base_port(4)))
    old.bft("cluster", "up", shop.directory, *PATIENT)


def break_the_rules(code: ShopCode) -> None:
    source = code.directory / "shop.py"
    source.write_text(f"{source.read_text()}    def setup(self): ...\nSTARTED = time.time()\n")


def runs_everywhere(shop: ProcessCluster, digest: str) -> bool:
    status = shop.status()
    reports = [replica.get("release") or {} for replica in status["replicas"]]
    return not status["findings"] and all(each.get("code") == each.get("running") == digest for each in reports)


def notes_of(shop: ProcessCluster) -> str:
    return str(json.loads(shop.bft("doctor", shop.directory, "--json"))["notes"])


def restored_from(backup: Path, shop: ProcessCluster, *options: str | Path) -> ProcessCluster:
    restored = ProcessCluster(shop.directory.with_name("restored"))
    port = str(free_base_port(7))
    shop.bft("restore", backup, "--cluster", shop.directory, "--out", restored.directory, "-p", port, *options)
    restored.up(*PATIENT)
    return restored


def test_the_second_upgrade_confines_a_release_and_the_journal_replays_across_it(old, shop, code, tmp_path) -> None:
    code.install(price=FROM_A_SET)
    confined = release_of(SERVICE)
    start_old(old, shop)
    old.bft("backup", shop.directory, "--fresh", "--out", tmp_path / "backup")
    assert call(shop, "sell", "item=vase") == "8"
    assert old.bft("release", SERVICE).split()[-1] in shop.bft("release", SERVICE)

    shop.bft("cluster", "restart", shop.directory, *PATIENT)
    wait_until(lambda: runs_everywhere(shop, confined.unconfined().digest))
    assert json.loads(old.bft("cluster", "status", shop.directory, "--json"))["findings"] == []
    assert "`bft cluster upgrade" in notes_of(shop)
    assert "again to confine it" in shop.bft("cluster", "upgrade", shop.directory, *PATIENT)
    assert call(shop, "sell", "item=vase") == "16"

    pids = [shop.pid(replica) for replica in range(4)]
    assert "trying the release" in shop.bft("cluster", "upgrade", shop.directory, *PATIENT)
    wait_until(lambda: runs_everywhere(shop, confined.digest))
    assert [shop.pid(replica) for replica in range(4)] == pids
    assert "not confined" not in notes_of(shop)
    assert "nothing to do" in shop.bft("cluster", "upgrade", shop.directory)
    assert call(shop, "sell", "item=vase") == "17"

    archive = tmp_path / "archive"
    shop.bft("journal", "sync", archive, "--cluster", shop.directory)
    shop.bft("journal", "releases", archive, "--out", tmp_path / "reviewed", "--cluster", shop.directory)
    assert {file.stem for file in (tmp_path / "reviewed").iterdir()} == {confined.digest, confined.unconfined().digest}
    assert "equal" in shop.bft("journal", "replay", archive, "--cluster", shop.directory)
    assert "equal" in shop.bft("journal", "replay", archive, "--cluster", shop.directory, "--service", SERVICE)
    stop(shop)
    restored = restored_from(tmp_path / "backup", shop, "--archive", archive)
    wait_until(lambda: runs_everywhere(restored, confined.digest))
    assert call(restored, "sell", "item=vase") == "18"


def test_a_release_that_breaks_the_rules_keeps_running(old, shop, code, tmp_path) -> None:
    code.install(price=FROM_A_SET)
    break_the_rules(code)
    digest = release_of(SERVICE).unconfined().digest
    start_old(old, shop)
    assert call(shop, "sell", "item=vase") == "8"
    shop.bft("cluster", "restart", shop.directory, *PATIENT)
    shop.bft("replica", "check-service", SERVICE, shop.replica(0))
    shop.bft("cluster", "upgrade", shop.directory, *PATIENT)
    assert "nothing was changed" in shop.bft("cluster", "upgrade", shop.directory, code=ExitCode.SERVICE)
    shop.bft("cluster", "reconfigure", shop.directory, "--replace", "1")
    wait_until(lambda: runs_everywhere(shop, digest))

    shop.bft("backup", shop.directory, "--fresh", "--out", tmp_path / "backup")
    stop(shop)
    restored = restored_from(tmp_path / "backup", shop)
    wait_until(lambda: runs_everywhere(restored, digest))
    assert call(restored, "sell", "item=vase") == "16"


def test_an_override_of_an_unconfined_release_is_unconfined(old, shop, code) -> None:
    code.install(refund="os._exit(1)")
    start_old(old, shop)
    call(shop, "refund", "item=vase", code=ExitCode.UNAVAILABLE)
    wait_until(lambda: sum(launcher.find(shop.replica(replica)) is None for replica in range(4)) >= 2)
    override = ("cluster", "restart", shop.directory, "--together", "--override", *PATIENT)
    code.install()
    break_the_rules(code)
    assert "nothing was changed" in shop.bft(*override, code=ExitCode.SERVICE)

    code.install(price=FROM_A_SET)
    fix = release_of(SERVICE)
    shop.bft(*override)
    shop.bft("cluster", "down", shop.directory, "--replica", "3")
    shop.bft("replica", "override", shop.replica(3), fix.digest)  # as under a supervisor
    shop.up(*PATIENT)
    assert call(shop, "sell", "item=vase") == "8"
    assert {each["release"]["running"] for each in shop.status()["replicas"]} == {fix.unconfined().digest}
    shop.bft("cluster", "upgrade", shop.directory, *PATIENT)
    wait_until(lambda: runs_everywhere(shop, fix.unconfined().digest))
