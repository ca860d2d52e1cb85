"""An upgrade is tried on the data of a real replica before it becomes final."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from bft.errors import BftError, ExitCode, NoQuorum, ServiceError
from bft.governance.versions import Versions
from bft.ops.directory import ClusterDirectory
from bft.ops.progress import ignore
from bft.ops.restore.backup import back_up_from_disks
from bft.ops.trial.upgrade_trial import try_upgrade
from bft.protocol.rules.versions import NEWEST, OLDEST
from tests.e2e.stand_in_host import use_a_stand_in_host
from tests.helpers.processes.cluster import ProcessCluster, stop, wait_until
from tests.helpers.processes.shop import SERVICE, ShopCode, call, make_shop
from tests.helpers.releases import release_of

pytestmark = pytest.mark.e2e

UNIQUE = "    by_total = sold.index(lambda total: total, unique=True, since=2)\n"
CHECKED = """\
    from typing import Annotated
    from bft.service import Meta, Record, since

    Small = Annotated[int, {bounds}]
    Checked = type(Record)("Checked", (Record,), dict(__annotations__=dict(n=Small), __post_init__=lambda self: None))
    checked = Table[str, Checked]()
"""


def install(code: ShopCode, version: int, members: str) -> None:
    code.install(version=version)
    source = code.directory / "shop.py"
    source.write_text(source.read_text() + members)


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path / "c"
    stop(ProcessCluster(tmp_path / "c"))


@pytest.mark.slow
def test_calls_before_a_checkpoint_are_tried_whether_the_replicas_are_local_or_not(
    directory: Path, code: ShopCode, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = make_shop(directory)
    shop.up()
    call(shop, "refund", "item=vase")
    shop.bft("backup", directory, "--fresh", "--out", directory.parent / "backup")
    code.install(refund="raise KeyError(item)")
    assert "fails with KeyError: 'vase'" in shop.bft("cluster", "upgrade", directory, code=ExitCode.SERVICE)

    told: list[str] = []
    with monkeypatch.context() as patch:
        patch.setattr(ClusterDirectory, "local", [])
        with pytest.raises(ServiceError, match="fails on data or calls"):
            try_upgrade(ClusterDirectory.open(directory), release_of(SERVICE), Versions(NEWEST, 1), report=told.append)
    assert "fresh backup" in told[0]


def test_a_trial_that_cannot_see_the_latest_data_or_calls_stops_the_upgrade(
    directory: Path, code: ShopCode, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = make_shop(directory)
    shop.up()
    shop.bft("cluster", "down", directory, "--replica", "3")
    call(shop, "refund", "item=vase")
    code.install(refund="raise KeyError(item)")
    policy = directory.parent / "policy.toml"

    def attempt(*own: int) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(ClusterDirectory, "local", list(own))
            try_upgrade(ClusterDirectory.open(directory), release_of(SERVICE), Versions(NEWEST, 1), report=ignore)

    with pytest.raises(ServiceError, match="fails on data or calls"):
        attempt(3)
    policy.write_text('access_control = true\n[grants]\nadmin = ["root"]\n')
    shop.bft("policy", "apply", policy, "--cluster", directory)
    with pytest.raises(BftError, match=r"recent calls could not be read: .*read_journal.*--no-trial"):
        attempt()
    policy.write_text("revision = 1\naccess_control = true\n")
    shop.bft("policy", "apply", policy, "--cluster", directory)
    with pytest.raises(BftError, match=r"could not run: .*bft policy grant.*--no-trial"):
        attempt()


def test_files_that_a_moved_replica_has_left_behind_do_not_pass_for_its_state(
    directory: Path, code: ShopCode, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = make_shop(directory)
    shop.up()
    wait_until(lambda: all(row["last_executed"] for row in shop.status()["replicas"]))
    left_behind = shutil.copytree(shop.replica(3), directory.parent / "left-behind")
    call(shop, "refund", "item=vase")
    code.install(refund="raise KeyError(item)")
    with monkeypatch.context() as patch:
        patch.setattr("bft.ops.restore.backup._CATCH_UP_S", 0.0)
        patch.setattr(ClusterDirectory, "local", [3])
        patch.setattr(ClusterDirectory, "replica", lambda *_: left_behind)
        cluster = ClusterDirectory.open(directory)
        with pytest.raises(ServiceError, match="fails on data or calls"):
            try_upgrade(cluster, release_of(SERVICE), Versions(NEWEST, 1), report=ignore)
        with pytest.raises(NoQuorum, match="may be missing acknowledged writes"):
            back_up_from_disks(cluster, directory.parent / "saved")


@pytest.mark.slow
def test_calls_are_read_from_the_own_host_if_the_policy_lets_nobody_read_the_journal(
    directory: Path, code: ShopCode, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = make_shop(directory)
    shop.up()
    call(shop, "refund", "item=vase")
    policy = directory.parent / "policy.toml"
    policy.write_text("access_control = true\n")
    shop.bft("policy", "apply", policy, "--cluster", directory)
    shop.bft("backup", directory, "--fresh", "--out", directory.parent / "backup")  # the call precedes a checkpoint
    wait_until(lambda: len(list(directory.glob("replica-*/data/journal/0000000000000001"))) == 4)
    code.install(refund="raise KeyError(item)")
    with monkeypatch.context() as patch:
        use_a_stand_in_host(shop, directory, patch)
        patch.setattr(ClusterDirectory, "local", [])
        with pytest.raises(ServiceError, match="fails on data or calls"):
            try_upgrade(ClusterDirectory.open(directory), release_of(SERVICE), Versions(NEWEST, 1), report=ignore)


def test_an_oversized_row_blocks_the_upgrade_unless_the_trial_is_skipped(
    directory: Path, code: ShopCode, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = make_shop(directory, n=1)
    shop.up()
    call(shop, "sell", f"item={'x' * 4085}")
    call(shop, "refund", "item=vase")
    wait_until(lambda: len({replica["last_executed"] for replica in shop.status()["replicas"]}) == 1)
    install(code, 2, UNIQUE)
    told = shop.bft("cluster", "upgrade", directory, code=ExitCode.SERVICE)
    assert "rows that fail: 1, starting with sold/xxx" in told
    assert "its value in a new index exceed 4,096 bytes" in told
    assert call(shop, "rules") == "1"

    with monkeypatch.context() as patch:
        patch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=-1))
        assert "set TMPDIR" in shop.bft("cluster", "upgrade", directory, code=ExitCode.ENVIRONMENT)
    assert call(shop, "rules") == "1"

    shop.bft("cluster", "upgrade", directory, "--no-trial")
    wait_until(lambda: shop.status()["service"]["migrations"]["sold"]["is_complete"])
    assert call(shop, "sell", "item=vase") == "100"
    assert "has set aside 1 of its rows (sold/xxx" in shop.bft("cluster", "status", directory)


@pytest.mark.slow
def test_a_type_with_a_custom_check_can_be_widened_from_the_oldest_version(directory: Path, code: ShopCode) -> None:
    narrow = CHECKED.format(bounds="Meta(le=1)")
    wide = CHECKED.format(bounds="Meta(le=2), since(2, before=Meta(le=1))")
    install(code, 1, narrow)
    shop = make_shop(directory, Versions(OLDEST, 1))
    shop.up()
    install(code, 2, wide + UNIQUE)
    assert "must wait" in shop.bft("cluster", "upgrade", directory)
    assert call(shop, "rules") == "2"
