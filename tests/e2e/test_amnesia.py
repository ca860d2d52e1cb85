"""A replica rejoins automatically after the data directory is deleted, or replaced by an older copy."""

import shutil
from pathlib import Path

import pytest

from bft.common.config.replica import FIRST_START
from bft.errors import ExitCode
from bft.ops.machines import launcher
from bft.protocol.parameters import Thresholds
from tests.e2e.recovery import recovery_state
from tests.helpers.processes.cluster import ProcessCluster, kill, set_protocol, wait_until

pytestmark = pytest.mark.e2e
WINDOW = 16


@pytest.fixture
def quick(cluster: ProcessCluster) -> ProcessCluster:
    """A running cluster with a small window, so that little traffic moves the watermarks."""
    set_protocol(cluster, checkpoint_interval=WINDOW // 2, window=WINDOW)
    cluster.up()
    return cluster


def put(cluster: ProcessCluster, *keys: str) -> None:
    for key in keys:
        cluster.bft("kv", "put", key, "value", "--cluster", cluster.directory)


def log_of(cluster: ProcessCluster, replica: int) -> str:
    return (cluster.replica(replica) / launcher.LOG_FILE).read_text()


def data_of(cluster: ProcessCluster, replica: int) -> Path:
    return cluster.replica(replica) / "data"


def its_vote_is_needed(cluster: ProcessCluster, replica: int, *, without: int) -> None:
    """Stop another replica, so that a quorum requires all the remaining ones."""
    kill(cluster, without)
    put(cluster, f"with {replica} and without {without}")


def test_a_replica_that_loses_its_disk_twice_in_a_row_votes_again(quick: ProcessCluster) -> None:
    for key in "ab":
        put(quick, key)
        kill(quick, 3)
        shutil.rmtree(data_of(quick, 3))
        put(quick, *"def")
        quick.up("--replica", "3")
        wait_until(lambda: recovery_state(quick, 3) == "")
    assert "data directory lost" in log_of(quick, 3)
    assert "may not sign yet" in log_of(quick, 3)
    its_vote_is_needed(quick, 3, without=1)
    assert quick.bft("kv", "get", "a", "--cluster", quick.directory) == "value"


@pytest.mark.slow
def test_the_status_says_how_long_a_replica_waits_that_has_spent_all_its_grants(quick: ProcessCluster) -> None:
    put(quick, "a")
    for _ in range(Thresholds().rejoin_grants_max + 1):
        wait_until(lambda: recovery_state(quick, 3) == "")
        kill(quick, 3)
        shutil.rmtree(data_of(quick, 3))
        launcher.start(quick.replica(3))
    wait_until(lambda: any("replica 3 has to wait up to" in finding for finding in quick.status()["findings"]))


def test_a_replica_detects_an_outdated_data_directory_and_rejoins(quick: ProcessCluster, tmp_path: Path) -> None:
    put(quick, *"abc")
    quick.bft("cluster", "down", quick.directory)
    shutil.copytree(data_of(quick, 3), tmp_path / "copy")
    quick.up()
    quick.bft("cluster", "down", quick.directory, "--replica", "2")  # peers drop votes that arrive after a quorum
    put(quick, *"de")
    quick.up("--replica", "2")
    kill(quick, 3)
    shutil.rmtree(data_of(quick, 3))
    shutil.copytree(tmp_path / "copy", data_of(quick, 3))
    quick.up("--replica", "3")
    wait_until(lambda: recovery_state(quick, 3) == "")
    assert "may not sign yet" in log_of(quick, 3)
    its_vote_is_needed(quick, 3, without=2)


@pytest.mark.slow
def test_a_replica_redeployed_from_its_initial_files_recovers_and_votes_again(quick: ProcessCluster) -> None:
    """The files of `cluster init`, copied again after a loss, look like a replica that never ran."""
    its_vote_is_needed(quick, 3, without=2)  # peers do not keep a vote that comes after the quorum
    quick.up("--replica", "2")
    kill(quick, 3)
    shutil.rmtree(data_of(quick, 3))
    (quick.replica(3) / f"{FIRST_START}.done").rename(quick.replica(3) / FIRST_START)
    quick.up("--replica", "3")
    wait_until(lambda: recovery_state(quick, 3) == "")
    assert "may not sign yet" in log_of(quick, 3)
    its_vote_is_needed(quick, 3, without=1)


def test_a_recovering_replica_is_reported_as_recovering(quick: ProcessCluster) -> None:
    """With a second replica down recovery cannot pass H: `bft cluster status` and `bft doctor` give the reason."""
    put(quick, "a")
    kill(quick, 3)
    kill(quick, 2)
    shutil.rmtree(data_of(quick, 3))
    quick.up("--replica", "3")
    wait_until(lambda: bool(recovery_state(quick, 3)))
    assert 'replica 3 does not vote: "lost its disk' in quick.bft("doctor", quick.directory, code=ExitCode.UNAVAILABLE)
    quick.up("--replica", "2")
    wait_until(lambda: recovery_state(quick, 3) == "")
    wait_until(lambda: quick.status()["progress"])
