"""Today's code runs on the directories that the releases left behind, unless their version is retired."""

import os
import re
import tarfile
from pathlib import Path
from unittest.mock import patch

import pytest

from bft import ApplicationError, kv, sync
from bft.ops.founding.new_cluster import Terms
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.free_addresses import free_base_port
from bft.ops.restore.restoring import Sources, restore_alone
from bft.protocol.parameters import Parameters
from bft.storage.recent_results import RecentResults
from tests.golden.clusters import LEASE, finding_service_in, unpack
from tests.golden.files import GOLDEN, RETIRED
from tests.golden.promises import recorded_files
from tests.helpers.processes.cluster import ProcessCluster

pytestmark = pytest.mark.usefixtures("stopped_afterwards")

WAIT_S = 100
RECORDED = [path.parent for path in recorded_files("key-value.tar.xz")]
SUPPORTED = [release for release in RECORDED if release not in RETIRED]
every_release = pytest.mark.parametrize("release", RECORDED, ids=lambda release: release.name)


@pytest.fixture(params=SUPPORTED, ids=lambda release: release.name)
def release(request: pytest.FixtureRequest) -> Path:
    folder: Path = request.param
    return folder


@pytest.mark.e2e
def test_a_killed_cluster_from_each_release_restarts_with_all_its_data(release: Path, tmp_path: Path) -> None:
    cluster = unpack(release / "key-value.tar.xz", tmp_path / "old")
    cluster.up("--timeout", str(WAIT_S))
    with sync.connect(cluster.directory, timeout=WAIT_S) as client:
        held = {key: entry.value for key, entry in client.range(b"order/", b"order0").items}
        assert held == {b"order/1": b"before the checkpoint", b"order/2": b"in the WAL", b"order/leased": b"held"}
        with pytest.raises(ApplicationError) as refused:
            client.put(b"outside the policy", b"")
        assert refused.value.code == "permission_denied"
        client.put(b"order/3", b"today")
        client.call(kv.encode_lease_revoke(LEASE))
        assert [key for key, _ in client.range(b"order/", b"order0").items] == [b"order/1", b"order/2", b"order/3"]


@every_release
def test_a_receipt_from_each_release_still_verifies(release: Path, tmp_path: Path) -> None:
    cluster = unpack(release / "key-value.tar.xz", tmp_path / "old")
    said = cluster.bft("receipt", "verify", cluster.directory / "put.receipt", "--cluster", cluster.directory)
    assert "put(key='order/1', value='before the checkpoint'" in said


@every_release
def test_the_journal_from_each_release_still_verifies(release: Path, tmp_path: Path) -> None:
    cluster = unpack(release / "key-value.tar.xz", tmp_path / "old")
    archive, at = cluster.directory / "archive", ("--cluster", cluster.directory)
    assert re.search(r"valid: all \d\d+ batches", cluster.bft("journal", "verify", archive, *at))
    assert "before the checkpoint" in cluster.bft("journal", "show", archive, "--key", "order/1", *at)


@every_release
def test_a_backup_from_each_release_still_verifies(release: Path, tmp_path: Path) -> None:
    cluster = unpack(release / "key-value.tar.xz", tmp_path / "old")
    cluster.bft("backup", "verify", cluster.directory / "state.backup", "--cluster", cluster.directory)


def test_the_journal_from_each_release_still_replays(release: Path, tmp_path: Path) -> None:
    cluster = unpack(release / "key-value.tar.xz", tmp_path / "old")
    archive, at = cluster.directory / "archive", ("--cluster", cluster.directory)
    verified = re.search(r"valid: all (\d\d+) batches", cluster.bft("journal", "verify", archive, *at))
    assert verified is not None
    assert f"equal: the batches 1 to {verified[1]}" in cluster.bft("journal", "replay", archive, *at)


@pytest.mark.e2e
def test_a_backup_from_each_release_can_still_be_restored(release: Path, tmp_path: Path) -> None:
    old, new = unpack(release / "key-value.tar.xz", tmp_path / "old"), ProcessCluster(tmp_path / "new", 1)
    sources = Sources(old.directory, [old.directory / "state.backup"], trust_edited=True)  # settings were added
    restore_alone(sources, new.directory, MemberPlan(base_port=free_base_port(1)), Terms(), replicas=1)
    new.up("--timeout", str(WAIT_S))
    with sync.connect(new.directory, timeout=WAIT_S) as client:
        client.put(b"order/3", b"today")
        held = {key: entry.value for key, entry in client.range(b"order/", b"order0").items}
    assert held == {b"order/1": b"before the checkpoint", b"order/3": b"today", b"order/leased": b"held"}


@pytest.mark.e2e
def test_a_custom_service_from_each_release_still_runs(release: Path, tmp_path: Path) -> None:
    """The replica starts only if the replay produces exactly the results and writes that the release recorded."""
    cluster = unpack(release / "own-service.tar.xz", tmp_path / "old")
    assert RecentResults(cluster.replica(0) / "data", Parameters(n=1).checkpoint_interval, None).digests()
    with patch.dict(os.environ, finding_service_in(cluster.directory)):
        cluster.up("--timeout", str(WAIT_S))
    at = "--timeout", str(WAIT_S), "--cluster", cluster.directory
    assert cluster.bft("call", "8", *at) == "50"
    events = cluster.bft("subscribe", "--offset", "1", "--count", "3", *at)
    assert [line.split("\t")[2] for line in events.splitlines()] == ["40", "42", "50"]


def test_no_archive_holds_a_private_key() -> None:
    for archive in GOLDEN.rglob("*.tar.xz"):
        with tarfile.open(archive) as file:
            assert [each.name for each in file if (held := file.extractfile(each)) and b"PRIVATE" in held.read()] == []
