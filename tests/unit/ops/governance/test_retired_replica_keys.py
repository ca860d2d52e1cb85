"""The private key of a replica that has left is destroyed wherever a command can reach it, and no other key is."""

import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import structs

from bft.common.config import load_cluster
from bft.common.config.status import ReportedStatus
from bft.common.proofs.epochs import Epochs
from bft.ops.directory import ClusterDirectory
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.governance.retired_keys import destroy_elsewhere
from bft.ops.machines import hosts
from bft.ops.machines.placement import Placement
from bft.ops.status import observation


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    create_cluster(tmp_path / "prod", MemberPlan(hosts=[f"bft-{number}.invalid" for number in range(4)]), Terms())
    return tmp_path / "prod"


@pytest.fixture
def epochs(directory: Path) -> Epochs:
    """Replica 3 has been removed."""
    first = load_cluster(directory)
    second = replace(first, epoch=1, replicas=first.replicas[:3], retired_keys=frozenset(first.replica_keys[3:]))
    return Epochs((first, second))


def step_after_removal(directory: Path, epochs: Epochs) -> str:
    return destroy_elsewhere(directory, epochs, epochs.configs[0].replica_keys[3])


@pytest.fixture
def on_host(directory: Path, epochs: Epochs, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory of replica 3 on a host whose ssh, sudo and systemctl are scripts."""
    scripts = {
        "ssh": 'for last; do :; done; exec sh -c "$last"',
        "sudo": 'while [ "${1#--}" != "$1" ]; do shift; done; exec "$@"',
        "systemctl": f'echo "$@" > {tmp_path}/systemctl.log',
    }
    for name, script in scripts.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(hosts, "REPLICAS", tmp_path)
    hosts.add_directories(directory, {epochs.configs[0].replica_keys[3]: "replica-3"})
    return (directory / "replica-3").rename(tmp_path / "replica-3")


def observe_with(directory: Path, answering: int, monkeypatch: pytest.MonkeyPatch) -> None:
    def answer(cluster: ClusterDirectory, replica: int, *_: object, **__: object) -> observation.Observation:
        address = cluster.config.replicas[replica].peer
        trouble = "" if replica < answering else "in an earlier epoch"
        return observation.Observation(replica, address, address, ReportedStatus(id=replica), trouble)

    monkeypatch.setattr(observation, "_observe_one", answer)
    observation.observe(ClusterDirectory.open(directory))


def test_a_key_stays_in_the_directory_until_a_quorum_has_entered_the_next_epoch(directory, epochs, monkeypatch):
    monkeypatch.setattr("bft.ops.directory.local_epochs", lambda _: epochs)
    observe_with(directory, 1, monkeypatch)
    assert (directory / "replica-3/replica.key").exists()


def test_only_retired_keys_are_deleted_from_the_directory(directory, epochs, monkeypatch):
    monkeypatch.setattr("bft.ops.directory.local_epochs", lambda _: epochs)
    shutil.copytree(directory / "replica-3", directory / "left/replica-3-epoch-1")
    (directory / "left/linked").mkdir()
    (directory / "left/linked/replica.key").symlink_to(directory / "replica-0/replica.key")
    observe_with(directory, 3, monkeypatch)
    assert sorted(path.parent.name for path in directory.rglob("replica.key")) == [
        "linked",
        *[f"replica-{number}" for number in range(3)],
    ]
    assert (directory / "left/replica-3-epoch-1/replica.crt").exists()


def test_the_key_is_deleted_on_its_host(directory, epochs, on_host):
    assert step_after_removal(directory, epochs) == ""
    assert not (on_host / "replica.key").exists()
    assert "disable bft-replica@3.service" in (on_host.parent / "systemctl.log").read_text()


def test_a_successor_in_the_same_place_keeps_its_key(directory, epochs, on_host):
    shutil.copytree(directory / "replica-0", on_host, dirs_exist_ok=True)
    assert "on bft-3.invalid was running, delete its replica.key" in step_after_removal(directory, epochs)
    assert (on_host / "replica.key").exists()


def test_the_operator_is_told_which_secret_to_delete_unless_a_successor_has_its_name(directory, epochs):
    Placement(in_pods=True, namespace="prod").save(directory)
    assert step_after_removal(directory, epochs).endswith("secret --selector bft/replica=bft-3 --namespace prod")
    first, second = epochs.configs
    successor = structs.replace(first.replicas[3], public_key=bytes(32))
    assert step_after_removal(directory, Epochs((first, replace(second, replicas=(*second.replicas, successor))))) == ""
