"""Four companies share a cluster, two of three administrators decide, and a thief has the CA's key."""

import asyncio
import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import bft
from bft.client.admin import Admin
from bft.errors import ExitCode
from bft.ops.ports import free_base_port
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Certificate
from bft_crypto.keys import PrivateKey
from tests.e2e.harness import ENVIRONMENT, Cluster, stop, wait_until

pytestmark = pytest.mark.e2e

BFT = (sys.executable, "-m", "bft.cli.main")
ADMINISTRATORS = ("north", "south", "west")


class Company:
    """An administrator or client on a separate machine, with a private key and nothing of the CA."""

    def __init__(self, cluster: Cluster, directory: Path, name: str) -> None:
        self.name = name
        self.directory = directory
        self._cluster = cluster
        shutil.copytree(cluster.directory / "clients" / name, directory / "clients" / name)
        self.take(cluster.directory)

    def take(self, place: Path) -> None:
        """The public files: the list of replicas and the CA's certificate."""
        for file in ("cluster.toml", "ca.crt"):
            shutil.copy(place / file, self.directory / file)

    def decides(self, *words: str | Path, code: int = 0) -> str:
        return self._cluster.bft(*words, "--cluster", self.directory, "--as", self.name, code=code)

    def kv(self, *words: str, code: int = 0) -> str:
        return self._cluster.bft("kv", *words, "--cluster", self.directory, "--as", self.name, code=code)


def close_revoked(*words: str, cluster: Path, identity: str | Path) -> bool:
    """Whether the replicas refuse the client.

    The client runs in a separate process: two refusals end the client while other connections are being dialled, and
    the garbage collector's warning about the open sockets would fail another test.
    """
    command = (*BFT, "kv", *words, "--cluster", cluster, "--as", identity)
    done = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, check=False)
    return done.returncode == ExitCode.CONFIGURATION and f"`bft propose admit --cluster {cluster}`" in done.stderr


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path / "trade")
    cluster.bft(
        *("cluster", "init", cluster.directory, "--base-port", str(free_base_port(4))),
        *("--admins", ",".join(ADMINISTRATORS), "--threshold", "2"),
    )
    for config_dir in (cluster.directory, *(cluster.replica(i) for i in range(4))):
        path = config_dir / "cluster.toml"
        path.write_text(path.read_text() + "\n[protocol]\ncheckpoint_interval = 4\nwindow = 8\n")
    cluster.up()
    yield cluster
    stop(cluster)


def test_a_stolen_ca_key_admits_nobody_and_no_administrator_rules_alone(cluster: Cluster, tmp_path: Path) -> None:
    north, south, _ = (Company(cluster, tmp_path / name, name) for name in ADMINISTRATORS)
    assert "bft propose admit" in cluster.bft("ca", "issue", cluster.directory, "east")
    east = Company(cluster, tmp_path / "east", "east")
    assert close_revoked("put", "east/price", "1", cluster=east.directory, identity="east")
    assert "needs 1 more" in north.decides("propose", "admit", east.directory / "clients/east/client.crt")
    south.decides("approve", "--yes")
    for words in (
        ("add-role", "east"),
        ("grant-permission", "east", "readwrite", "east/", "--prefix"),
        ("grant-role", "east", "east"),
        ("enable",),
    ):
        north.decides("rights", *words, code=ExitCode.FAILED)
        north.decides("propose", "rights", *words)
    assert south.decides("approve", "--yes").count("applied") == 4
    east.kv("put", "east/price", "100")
    east.kv("put", "south/price", "1", code=ExitCode.FAILED)

    authority = CertificateAuthority.load(cluster.directory / "ca")
    for number, (name, issue) in enumerate(
        (("east", authority.issue_client), ("north", authority.issue_admin), ("mallory", authority.issue_admin))
    ):
        key, stolen = PrivateKey.generate(), tmp_path / f"stolen-{number}"
        stolen.mkdir()
        key.save(stolen / "client.key")
        (stolen / "client.crt").write_bytes(issue(name, key.public))
        for words in (("get", "east/price"), ("put", "east/price", "0")):
            assert close_revoked(*words, cluster=cluster.directory, identity=stolen)
    certificate = Certificate.from_pem((east.directory / "clients/east/client.crt").read_bytes())
    revoked = authority.revoke([certificate.serial]).der
    change = authority.change_replica(0, bytes(32), until_ns=2**63)

    async def send_commands() -> None:
        async with bft.connect(east.directory, identity="east") as client:
            for command in (Admin(client).revoke(revoked), Admin(client).change_replica(change)):
                with pytest.raises(bft.ApplicationError, match="several administrators decide"):
                    await command

    asyncio.run(send_commands())
    assert east.kv("get", "east/price") == "100"


def test_what_was_proposed_survives_restart_and_restore(cluster: Cluster, tmp_path: Path) -> None:
    north, south = (Company(cluster, tmp_path / name, name) for name in ("north", "south"))
    north.decides("propose", "rights", "add-role", "later")
    cluster.bft("cluster", "restart", cluster.directory, "--together")
    for number in range(5):  # past a checkpoint
        north.kv("put", "key", str(number))
    backup = tmp_path / "state.backup"
    cluster.bft("backup", cluster.directory, "--out", backup, "--as", "north", "--fresh")
    stop(cluster)

    restored = tmp_path / "restored"
    cluster.bft("restore", backup, "--cluster", cluster.directory, "--out", restored, "-p", str(free_base_port(4)))
    following = Cluster(restored)
    following.up()
    try:
        south.take(restored)
        shutil.copy(restored / "south.crt", south.directory / "clients/south/client.crt")  # of the new CA
        later = next(each for each in _proposals(south) if "later" in each["what"])
        assert "applied" in south.decides("approve", later["id"], "--yes")
        assert south.kv("get", "key") == "4"
    finally:
        stop(following)


def test_another_replica_takes_two_administrators(cluster: Cluster, tmp_path: Path) -> None:
    west = Company(cluster, tmp_path / "west", "west")
    command = (*BFT, "cluster", "reconfigure", cluster.directory, "--replace", "2", "--as", "north")
    with subprocess.Popen(command, env=ENVIRONMENT) as changing:
        wait_until(lambda: "add replica 2" in west.decides("proposals"))
        west.kv("put", "key", "before")
        west.decides("approve", "--yes")
    assert changing.returncode == 0
    assert west.kv("get", "key") == "before"
    wait_until(lambda: cluster.status()["tolerates"] == 1)


def test_a_running_cluster_gets_several_administrators(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path / "trade")
    cluster.bft("cluster", "init", cluster.directory, "--base-port", str(free_base_port(4)))
    cluster.up()
    try:
        cluster.bft("kv", "put", "key", "before", "--cluster", cluster.directory)
        for name in ADMINISTRATORS:
            cluster.bft("ca", "issue", cluster.directory, name, "--admin")
        north, south, _ = (Company(cluster, tmp_path / name, name) for name in ADMINISTRATORS)
        appoint = ("cluster", "administrators", cluster.directory, *ADMINISTRATORS, "--threshold", "2", "--yes")
        north.decides("proposals")
        cluster.bft(*appoint, code=ExitCode.FAILED)  # one key alone is known to work
        south.decides("proposals")
        cluster.bft(*appoint)
        cluster.bft("cluster", "restart", cluster.directory, "--together")
        assert cluster.bft("kv", "get", "key", "--cluster", cluster.directory) == "before"
        assert "bft propose admit" in cluster.bft("ca", "issue", cluster.directory, "east")
        assert close_revoked("get", "key", cluster=cluster.directory, identity="east")
        command = (*BFT, "cluster", "reconfigure", cluster.directory, "--replace", "3", "--as", "north")
        with subprocess.Popen(command, env=ENVIRONMENT) as changing:
            wait_until(lambda: "add replica 3" in south.decides("proposals"))
            south.decides("approve", "--yes")
        assert changing.returncode == 0
    finally:
        stop(cluster)


def _proposals(company: Company) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = json.loads(company.decides("proposals", "--json"))["proposals"]
    return found
