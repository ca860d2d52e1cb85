"""Old code runs until the switch, and new code after it.  Each successor here changes the price of a sale."""

import shutil
from pathlib import Path

import pytest

from bft.errors import ExitCode
from bft.governance.versions import Versions
from bft.ops.directory import ClusterDirectory
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from bft.ops.status.observation import observe
from bft.protocol.rules.versions import NEWEST
from tests.helpers.processes.cluster import ProcessCluster, kill, set_protocol, stop, wait_until
from tests.helpers.processes.shop import SERVICE, ShopCode, call, make_shop
from tests.helpers.releases import code_digest, release_of

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def sell(shop: ProcessCluster) -> int:
    return int(call(shop, "sell", "item=vase"))


def approve_successor(shop: ProcessCluster, code: ShopCode) -> None:
    """Sell for 100, stop replica 3, and approve a price of 1.  From then on, only the replicas have the old code."""
    shop.up()
    assert sell(shop) == 100
    kill(shop, 3)
    code.install(price=1)
    assert "takes effect once 3 replicas have it" in shop.bft("cluster", "upgrade", shop.directory)
    (shop.directory / "releases").rename(shop.directory.parent / "elsewhere")


def restart(shop: ProcessCluster, replicas: str) -> None:
    for replica in replicas:
        shop.bft("cluster", "restart", shop.directory, "--together", "--replica", replica)


def until_switched(shop: ProcessCluster, *replicas: int) -> None:
    def has_switched() -> bool:
        statuses = [o.status for o in observe(ClusterDirectory.open(shop.directory), replicas)]
        return all(each.release and each.release.running == each.approved_code == new for each in statuses)

    new = code_digest(SERVICE)
    wait_until(has_switched)


def kept(shop: ProcessCluster, replica: int) -> set[str]:
    return {file.stem for file in (shop.replica(replica) / "data" / "releases").iterdir()}


def test_results_change_at_the_switch_and_survive_killing_all_replicas_and_a_restore(
    shop: ProcessCluster, code: ShopCode, tmp_path: Path
) -> None:
    set_protocol(shop, checkpoint_interval=1024, window=2048)  # so that the saved state stays before the switch
    approve_successor(shop, code)
    restart(shop, "12")
    assert sell(shop) == 200
    shop.up("--replica", "3")  # it has missed the approval
    until_switched(shop, 1, 2, 3)
    assert sell(shop) == 201
    for replica in range(4):
        kill(shop, replica)
    assert len(kept(shop, 1)) == 2
    shop.bft("backup", shop.replica(1), "--no-fresh", "--out", tmp_path / "backup")
    restored = ProcessCluster(tmp_path / "restored")
    port = str(free_base_port(7))
    shop.bft("restore", tmp_path / "backup", "--cluster", shop.directory, "--out", restored.directory, "-p", port)
    for cluster in (shop, restored):
        try:
            cluster.up()
            assert sell(cluster) == 202
        finally:
            stop(cluster)


def test_a_wiped_replica_needs_only_the_successor_after_the_switch(shop: ProcessCluster, code: ShopCode) -> None:
    approve_successor(shop, code)
    restart(shop, "012")
    until_switched(shop, 0, 1, 2)
    wait_until(lambda: kept(shop, 0) == {code_digest(SERVICE)})
    shutil.rmtree(shop.replica(3) / "data")
    shop.up("--replica", "3")
    wait_until(lambda: not shop.status()["findings"])
    kill(shop, 2)
    assert sell(shop) == 101


def test_a_replica_without_the_release_in_force_waits_until_it_is_on_the_path(
    shop: ProcessCluster, code: ShopCode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = code_digest(SERVICE)
    approve_successor(shop, code)
    for replica in range(4):
        (shop.replica(replica) / "data" / "releases" / f"{old}.zip").write_bytes(b"damaged")
    told = shop.bft("cluster", "up", shop.directory, "--replica", "3", code=ExitCode.SERVICE)
    assert (old in told, "BFT_RELEASE_PATH" in told) == (True, True)
    assert "would not find" in shop.bft("cluster", "restart", shop.directory, code=ExitCode.CONFIGURATION)
    shop.bft("journal", "sync", tmp_path / "archive", "--fresh", "--cluster", shop.directory)
    shop.bft("journal", "releases", tmp_path / "archive", "--out", tmp_path / "found", "--cluster", shop.directory)
    monkeypatch.setenv("BFT_RELEASE_PATH", str(tmp_path / "found"))
    restart(shop, "3")
    kill(shop, 2)
    assert sell(shop) == 200


def test_a_joiner_needs_the_release_in_force(shop: ProcessCluster, code: ShopCode, tmp_path: Path) -> None:
    old = code_digest(SERVICE)
    approve_successor(shop, code)
    for replica in range(4):
        (shop.replica(replica) / "data" / "releases" / f"{old}.zip").unlink()
    replace = ("cluster", "reconfigure", shop.directory, "--replace", "3")
    assert old in shop.bft(*replace, code=ExitCode.SERVICE)
    shutil.copytree(tmp_path / "elsewhere", shop.directory / "releases", dirs_exist_ok=True)
    shop.bft(*replace)
    assert sell(shop) == 200
    shop.bft("cluster", "restart", shop.directory, "--together")
    until_switched(shop, 0, 1, 2, 3)
    assert sell(shop) == 201


@pytest.mark.timeout(600)
def test_an_override_of_the_successor_leaves_earlier_batches_to_the_old_release(
    shop: ProcessCluster, code: ShopCode
) -> None:
    # A long timeout, because a replica that left its view alone would rightly stop the upgrade's rolling restart.
    set_protocol(shop, checkpoint_interval=1024, window=2048, request_timeout_ms=20_000)
    shop.up()
    assert sell(shop) == 100
    code.install(price=1, refund="library.end_process(1)")
    shop.bft("cluster", "upgrade", shop.directory)
    call(shop, "refund", "item=vase", code=ExitCode.UNAVAILABLE)
    wait_until(lambda: sum(launcher.find(shop.replica(replica)) is None for replica in range(4)) >= 2)
    code.install(price=1)
    shop.bft("cluster", "restart", shop.directory, "--together", "--override")
    assert sell(shop) == 101
    code.install(price=10)
    shop.bft("cluster", "upgrade", shop.directory)  # each start replays the refund
    shop.bft("cluster", "restart", shop.directory, "--together")
    assert sell(shop) == 111


def test_a_wiped_replica_waits_for_the_override_that_the_others_have(
    shop: ProcessCluster, code: ShopCode, tmp_path: Path
) -> None:
    shop.up()
    stop(shop)
    code.install(price=1)
    shop.bft("cluster", "restart", shop.directory, "--together", "--override")
    assert sell(shop) == 1
    shop.bft("backup", shop.directory, "--fresh", "--out", tmp_path / "backup")
    kill(shop, 3)
    shutil.rmtree(shop.replica(3) / "data")
    launcher.start(shop.replica(3))
    wait_until(lambda: "`bft replica override " in str(shop.status()["findings"]))
    kill(shop, 3)
    shop.bft("replica", "override", shop.replica(3), code_digest(SERVICE))
    shop.up("--replica", "3")
    wait_until(lambda: shop.status()["tolerates"] == 1)
    kill(shop, 2)
    assert sell(shop) == 2


def test_version_4_of_execution_takes_effect_before_a_new_release_is_proposed(tmp_path: Path, code: ShopCode) -> None:
    old = release_of(SERVICE).unconfined().digest
    shop = make_shop(tmp_path / "c", Versions(3, 1))
    try:
        shop.up()
        assert sell(shop) == 100
        code.install(price=1)
        told = shop.bft("cluster", "upgrade", shop.directory)
        assert told.index(f"version {NEWEST}.1, with the code {old}") < told.index("is approved")
        assert sell(shop) == 101
    finally:
        stop(shop)
