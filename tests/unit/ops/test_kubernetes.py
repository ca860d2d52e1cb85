"""The objects that `bft cluster kubernetes` prints; docs/deploy.md says how far the objects were tested."""

import re
import shutil
import subprocess
from base64 import b64decode
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from bft import kv
from bft.config import load_cluster, load_replica
from bft.errors import ConfigurationError
from bft.ops import kubernetes
from bft.ops.provisioning import Plan, create_cluster
from bft.ops.reconfiguration import replica_directories
from bft.proofs.epochs import ReplicaChange
from bft_crypto.keys import PrivateKey

NAMES = ("bft-0", "bft-1", "bft-2", "bft-3")


def made(directory: Path, *hosts: str) -> Path:
    plan = Plan(
        replicas=4,
        name="prod",
        service=f"{kv.__name__}:KeyValue",
        base_port=7100,
        hosts=hosts,
        listen=None,
        listen_admin="127.0.0.1",
    )
    create_cluster(directory / "prod", plan)
    return directory / "prod"


@pytest.fixture
def cluster(tmp_path: Path) -> Path:
    return made(tmp_path, *NAMES)


def manifests(cluster: Path) -> Any:
    return kubernetes.manifests(load_cluster(cluster), replica_directories(cluster), image="bft:1", storage="1Gi")


def objects(cluster: Path, kind: str) -> dict[str, Any]:
    items = manifests(cluster)["items"]
    return {item["metadata"]["name"]: item for item in items if item["kind"] == kind}


def test_no_pod_can_read_the_key_of_another_replica(cluster):
    secrets = objects(cluster, "Secret")
    for replica, (name, pod) in enumerate(objects(cluster, "StatefulSet").items()):
        mounted = [v["secret"]["secretName"] for v in pod["spec"]["template"]["spec"]["volumes"] if "secret" in v]
        assert mounted == [name]
        key = (cluster / f"replica-{replica}" / "replica.key").read_bytes()
        holders = [other for other, secret in secrets.items() if key in map(b64decode, secret["data"].values())]
        assert holders == [name]


def test_the_key_of_the_ca_is_in_no_manifest(cluster):
    key = (cluster / "ca" / "ca.key").read_bytes()
    assert not any(key in map(b64decode, secret["data"].values()) for secret in objects(cluster, "Secret").values())


def test_every_name_that_a_replica_dials_is_a_service(cluster):
    assert tuple(objects(cluster, "Service")) == NAMES


def test_one_replica_is_drained_at_a_time(cluster):
    (budget,) = objects(cluster, "PodDisruptionBudget").values()
    assert budget["spec"]["maxUnavailable"] == 1


def test_objects_that_are_applied_again_restart_no_pod(cluster):
    """Otherwise a new image would stop all replicas at once, because each has a separate StatefulSet."""
    pods = objects(cluster, "StatefulSet").values()
    assert {pod["spec"]["updateStrategy"]["type"] for pod in pods} == {"OnDelete"}


def test_a_replica_that_is_about_to_join_is_among_them_and_knows_the_way_to_the_others(cluster, tmp_path):
    entry = load_cluster(cluster).replicas[3]
    address = replace(entry.peer, host="bft-4")
    joining = replace(entry, id=4, public_key=PrivateKey.generate().public.raw, peer=address)
    shutil.copytree(cluster / "replica-3", cluster / "replica-4")
    (cluster / "replica-4" / "joins").write_bytes(ReplicaChange(4, joining, 0).encode())
    (cluster / "replica-4" / "data" / "cluster.epochs").write_bytes(b"the way")
    assert tuple(objects(cluster, "Service")) == (*NAMES, "bft-4")
    prepare(tmp_path, cluster, "bft-4")
    prepare(tmp_path, cluster, "bft-4")  # the replica was restarted before being added
    assert (tmp_path / "volume" / "data" / "cluster.epochs").read_bytes() == b"the way"
    assert (tmp_path / "replica" / "first-start").exists()


def prepare(root: Path, cluster: Path, pod: str = "bft-2") -> None:
    """Do the work of the init container, below `root`."""
    script = re.sub(r"/(?=secret|replica|volume)", f"{root}/", kubernetes._PREPARE)
    for name in ("secret", "replica", "volume"):
        (root / name).mkdir(exist_ok=True)
    for file, content in objects(cluster, "Secret")[pod]["data"].items():
        (root / "secret" / file).write_bytes(b64decode(content))
    subprocess.run(["sh", "-euc", script], check=True)


def test_a_pod_finds_its_replicas_directory_complete(cluster, tmp_path):
    prepare(tmp_path, cluster)
    config = load_replica(tmp_path / "replica", {"BFT_DATA": str(tmp_path / "volume" / "data")})
    assert config.id == 2
    assert config.key.stat().st_mode & 0o777 == 0o600
    assert config.first_start.is_file()


def test_a_pod_whose_volume_was_used_is_no_first_start(cluster, tmp_path):
    (tmp_path / "volume" / "data").mkdir(parents=True)
    (tmp_path / "volume" / "data" / "base-0000000001").touch()
    prepare(tmp_path, cluster)
    assert not (tmp_path / "replica" / "first-start").exists()


def test_a_cluster_of_addresses_is_refused_with_what_to_do(tmp_path):
    with pytest.raises(ConfigurationError, match="--host bft-0"):
        manifests(made(tmp_path, "127.0.0.1"))
