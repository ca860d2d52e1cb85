"""`bft cluster begin` with real replicas that run without their markers, as pods do."""

import asyncio
import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from bft.client.admin import BadResponse, ask_for_json
from bft.client.identity import load_identity
from bft.common.codec import Begin
from bft.common.config import load_cluster
from bft.common.config.replica import load_replica
from bft.common.proofs.first_start import FirstStartOrder
from bft.errors import ExitCode
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from bft.ops.status.observation import fetch_json, why_not_ready
from bft.storage.first_start import Marker
from bft_crypto.digests import sha256
from bft_crypto.key_files import open_key
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster, make, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120)]
_FILES = ("cluster.toml", "replica.toml", "replica.crt", "replica.key")


class Pods:
    """Runs replicas from copies of their files, without marker and first state."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def home(self, replica: Path) -> Path:
        return self._root / replica.parent.name / replica.name

    def start(self, *replicas: Path) -> None:
        for replica in replicas:
            self.home(replica).mkdir(parents=True, exist_ok=True)
            for file in _FILES:
                shutil.copy(replica / file, self.home(replica))
            launcher.start(self.home(replica))

    def lose_volumes(self, *replicas: Path) -> None:
        launcher.stop([self.home(replica) for replica in replicas], grace_s=0)
        for replica in replicas:
            shutil.rmtree(self.home(replica))
        self.start(*replicas)

    def status(self, replica: Path) -> dict[str, Any]:
        """Wait until the replica answers, because `start` returns before it is listening, and return its status."""
        address = load_replica(self.home(replica), {}).listen_admin
        status: dict[str, Any] = {}

        def has_answered() -> bool:
            with suppress(OSError):
                status.update(fetch_json(address, "/status"))
            return bool(status)

        wait_until(has_answered)
        return status

    def await_listening(self, *replicas: Path) -> None:
        for replica in replicas:
            self.status(replica)

    def await_ready(self, replica: Path) -> None:
        wait_until(lambda: not why_not_ready(load_replica(self.home(replica), {}).listen_admin))

    def log(self, replica: Path) -> str:
        return (self.home(replica) / launcher.LOG_FILE).read_text()

    def stop(self) -> None:
        launcher.stop([*self._root.glob("*/replica-*")], grace_s=0)


@pytest.fixture
def pods(tmp_path: Path) -> Iterator[Pods]:
    pods = Pods(tmp_path / "pods")
    yield pods
    pods.stop()


def replicas_of(cluster: ProcessCluster) -> list[Path]:
    return sorted(cluster.directory.glob("replica-*"))


def begin(cluster: ProcessCluster, *options: str, code: int = 0) -> str:
    return cluster.bft("cluster", "begin", cluster.directory, *options, code=code)


def test_a_cluster_that_lost_its_volumes_cannot_repeat_its_first_start(cluster, pods):
    replicas = replicas_of(cluster)
    pods.start(*replicas)
    wait_until(lambda: sum("waiting for its first start" in each for each in cluster.status()["findings"]) == 4)
    assert "lost its disk" in cluster.bft("replica", "ready", replicas[0], code=ExitCode.UNAVAILABLE)
    port = load_replica(replicas[0], {}).listen_peer.port
    before = listening_socket(port)
    assert begin(cluster).count("accepted its first start") == 4
    assert listening_socket(port) == before  # otherwise the backups would take the primary for dead
    assert cluster.bft("replica", "ready", replicas[0]) == "ready\n"
    cluster.bft("kv", "put", "greeting", "hello", "--cluster", cluster.directory)
    assert begin(cluster) == "your replicas are ready\n"

    pods.lose_volumes(*replicas)  # as when the namespace is deleted
    pods.await_listening(*replicas)  # otherwise `begin` would give up after seeing only two of them
    assert "restore a backup" in begin(cluster, code=ExitCode.UNAVAILABLE)
    assert not any("first start" in each for each in cluster.status()["findings"])
    assert all(pods.status(replica)["blank_volume"] for replica in replicas)


@pytest.mark.slow
def test_an_outdated_directory_cannot_repeat_the_first_start_of_a_rejoined_replica(cluster, pods, tmp_path):
    old = ProcessCluster(Path(shutil.copytree(cluster.directory, tmp_path / "old")))
    pods.start(*replicas_of(cluster))
    begin(cluster)
    last = cluster.replica(3)
    pods.lose_volumes(last)
    pods.await_ready(last)
    assert not pods.status(last)["blank_volume"]

    launcher.stop([pods.home(cluster.replica(0))])  # so that it cannot rejoin again
    pods.lose_volumes(last)
    wait_until(lambda: bool(pods.status(last)["blank_volume"]))
    assert "too late" in begin(old, "--timeout", "3", code=ExitCode.UNAVAILABLE)
    assert pods.status(last)["blank_volume"]


def test_a_lone_replica_is_denied_its_first_start_and_keeps_its_marker(cluster, pods):
    pods.start(cluster.replica(0))
    pods.await_listening(cluster.replica(0))
    assert "3 replicas have to confirm" in begin(cluster, "--timeout", "0.1", code=ExitCode.UNAVAILABLE)
    assert Marker.of(cluster.replica(0)).is_unused


@pytest.mark.slow
def test_a_restored_cluster_needs_its_initial_state_uploaded_only_once(running, pods, tmp_path):
    """The state is large enough to be sent in several pieces."""
    for number in range(3):
        running.bft("kv", "put", f"large/{number}", sha256(b"%d" % number).hex() * 4000, "--cluster", running.directory)
    running.bft("backup", running.directory, "--fresh", "--out", tmp_path / "backup")
    new, port = ProcessCluster(tmp_path / "new"), str(free_base_port(4))
    new.bft("restore", tmp_path / "backup", "--cluster", running.directory, "--out", new.directory, "-p", port)
    pods.start(*replicas_of(new))
    begin(new)
    new.bft("kv", "put", "later", "write", "--cluster", new.directory)

    lost = new.replica(3)
    pods.lose_volumes(lost)
    pods.await_ready(lost)
    launcher.stop([pods.home(new.replica(0))])
    assert len(new.bft("kv", "get", "large/2", "--cluster", new.directory)) == 256_000
    assert "diverged" not in pods.log(lost)


@pytest.mark.slow
def test_a_new_replica_has_its_first_start_before_it_is_added(running, pods):
    command = [sys.executable, "-m", "bft.cli.main", "cluster", "reconfigure", str(running.directory), "--replicas=5"]
    command += ["--host=127.0.0.9", f"--base-port={free_base_port(1)}"]
    with subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.PIPE, text=True) as changing:
        try:
            wait_until((running.directory / "joining.toml").exists)
            pods.start(running.replica(4))
            assert "accepted its first start" in changing.communicate()[0]
        finally:
            changing.kill()
    assert "amnesia" not in pods.log(running.replica(4))


@pytest.fixture
def consortium(tmp_path: Path) -> list[ProcessCluster]:
    base = free_base_port(5)
    members = [ProcessCluster(tmp_path / name) for name in ("east", "north", "south", "west", "upland")]
    for port, member in enumerate(members, base):
        member.bft("member", "init", member.directory, "--base-port", str(port))
    cards = [member.directory / f"{member.directory.name}.card" for member in members[:4]]
    for member in members[:4]:
        member.bft("cluster", "found", member.directory, *cards)
    return members


def test_another_member_cannot_authorise_a_first_start_even_with_the_right_signature(consortium, pods):
    east, hostile, *_ = consortium
    (replica,), config = replicas_of(east), load_cluster(east.directory)
    pods.start(replica)
    volume = pods.status(replica)["blank_volume"]

    def order(*, sender: ProcessCluster, signer: ProcessCluster) -> Any:
        signed = FirstStartOrder(config.replica_keys[0], volume, 0, sha256(b"")).signing_input(config)
        signature = open_key(signer.directory / "administrator.key").sign(signed)
        identity = load_identity(sender.directory / "clients" / "admin")
        return asyncio.run(ask_for_json(config, 0, identity, Begin(0, 0, sha256(b""), signature, 0, b"")))

    with pytest.raises(BadResponse, match="own member"):
        order(sender=hostile, signer=east)
    assert "is not signed" in order(sender=east, signer=hostile)["refusal"]
    assert pods.status(replica)["blank_volume"] == volume
    assert order(sender=east, signer=east) == {"refusal": ""}


@pytest.mark.slow
def test_founders_can_start_without_one_member_and_newcomers_must_start_before_admission(consortium, pods):
    *founders, silent, new = consortium
    for member in founders:
        pods.start(*replicas_of(member))
    for member in founders:
        pods.await_listening(*replicas_of(member))
    for member in founders[:-1]:
        assert "accepted its first start" in begin(member, "--timeout", "5", code=ExitCode.UNAVAILABLE)
    begin(founders[-1])

    new.bft("member", "join", new.directory, silent.directory / "cluster.toml")
    (replica,), card = replicas_of(new), new.directory / "upland.card"
    pods.home(replica).mkdir(parents=True)
    shutil.copy(card, pods.home(replica) / "member.card")
    pods.start(replica)
    founders[0].bft("member", "admit", card, "--cluster", founders[0].directory)
    (proposal,) = json.loads(founders[0].bft("proposals", "--json", "--cluster", founders[0].directory))
    for member in founders[1:]:
        member.bft("approve", proposal["id"], "--yes", "--cluster", member.directory)
    wait_until(lambda: "has not had its first start" in pods.log(replica))  # and the roll call needs it
    assert "accepted its first start" in begin(new)
    pods.await_ready(replica)
    assert "amnesia" not in pods.log(replica)


def test_replicas_with_markers_need_no_first_start_order(tmp_path):
    cluster = make(tmp_path / "c")
    for replica in replicas_of(cluster):
        shutil.rmtree(replica)
    assert "does not need this command" in begin(cluster, code=ExitCode.ENVIRONMENT)


def listening_socket(port: int) -> str:
    """Return the inode of the socket that listens on an IPv4 port.  proc(5)"""
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return next(row[9] for row in rows if row[1].endswith(f":{port:04X}") and row[3] == "0A")
