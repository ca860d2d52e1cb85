"""The directories of clusters that really ran, as archives, and the files that users saved from these clusters.

An archive keeps the files' modes, and shrinks the WAL's zeros.  An archive has no private key, no log, and nothing that
belongs to the recording machine; `unpack` derives the keys again, and moves the cluster to free ports.
"""

import os
import re
import shutil
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from bft import kv, sync
from bft.common.config.cluster import KEY_VALUE
from bft.governance.policy import Policy
from bft.ops.founding import new_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.free_addresses import free_base_port
from bft.releases.release import Release
from bft_crypto.keys import PrivateKey
from tests.golden.files import key_of
from tests.golden.history import valid_since_2020
from tests.helpers.processes.cluster import ProcessCluster, kill, stop, wait_until

KEY_FILES = (  # in the order in which `bft cluster init` makes the keys
    *("ca/ca.key", "clients/default/client.key", "clients/admin/client.key", "administrator.key"),
    *[f"replica-{number}/replica.key" for number in range(4)],
)
LEFT_OUT = re.compile(r".*\.(key|log|pid)|LOCK|reserve|spare-\d+|__pycache__")
LEASE = 7
LEASE_S = 10**9
POLICY = """access_control = true

[roles.orders]
readwrite = ["order/*"]

[grants]
default = ["orders"]
admin = ["root"]
"""
TALLY = """from bft.service import StateMachine


class Tally(StateMachine):
    def apply(self, ctx, operation):
        total = b"%d" % (int(ctx.store.get(b"total") or b"0") + int(operation))
        ctx.store.put(b"total", total)
        ctx.emit(b"total", total)
        return total

    def event_retention(self, version):
        return super().event_retention(version)._replace(seconds=10**9)
"""


def unpack(archive: Path, directory: Path) -> ProcessCluster:
    with tarfile.open(archive) as file:
        file.extractall(directory, filter="tar")
    for name in KEY_FILES:
        if (directory / name).parent.is_dir():
            key_of(name).save(directory / name)
    text = (directory / "cluster.toml").read_text()
    shift = free_base_port(4) - min(map(int, re.findall(r':(\d+)"', text)))
    for path in directory.rglob("cluster.toml"):
        path.write_text(re.sub(r':(\d+)"', lambda port: f':{int(port[1]) + shift}"', text))
    return ProcessCluster(directory, len(list(directory.glob("replica-*"))))


def finding_service_in(directory: Path) -> dict[str, str]:
    """The environment in which replicas import the service from the cluster's directory."""
    return {"PYTHONPATH": os.pathsep.join(filter(None, [str(directory), os.environ.get("PYTHONPATH")]))}


def record_key_value(archive: Path) -> None:
    """Four replicas in their second epoch, which are killed with a checkpoint on disk and later writes in the WAL."""
    with _recorded(archive, KEY_VALUE, replicas=4) as cluster:
        directory, at = cluster.directory, ("--cluster", cluster.directory)
        for path in directory.rglob("cluster.toml"):
            path.write_text(path.read_text() + "\n[protocol]\ncheckpoint_interval = 16\nwindow = 32\n")  # a short WAL
        cluster.up()
        (directory / "policy.toml").write_text(POLICY)
        cluster.bft("policy", "apply", directory / "policy.toml", *at)
        cluster.bft("member", "threshold", "1", *at)
        with sync.connect(directory) as client:
            client.call(kv.encode_lease_grant(LEASE, LEASE_S))
            client.put(b"order/leased", b"held", lease=LEASE)
        cluster.bft("kv", "put", "order/1", "before the checkpoint", "--receipt", directory / "put.receipt", *at)
        cluster.bft("backup", directory, "--fresh", "--out", directory / "state.backup")
        wait_until(lambda: _all_have(cluster, "stable_checkpoint"))
        wait_until(lambda: all(each["journal"]["signed"] > 16 for each in cluster.status()["replicas"]))
        cluster.bft("journal", "sync", directory / "archive", "--from", cluster.replica(0))
        cluster.bft("cluster", "down", directory)
        cluster.up()
        cluster.bft("kv", "put", "order/2", "in the WAL", *at)
        wait_until(lambda: _all_have(cluster, "last_executed"))
        status = cluster.status()["replicas"][0]
        assert status["last_executed"] > status["stable_checkpoint"] > 0
        for replica in range(cluster.n):
            kill(cluster, replica)


def record_own_service(archive: Path) -> None:
    """One replica of a user's service after a planned stop; the archive has the service's source."""
    digest = Release.of_files("tally", {b"": TALLY.encode()}).digest
    with _recorded(archive, f"tally:Tally@{digest}", replicas=1) as cluster:
        (cluster.directory / "tally.py").write_text(TALLY)
        installed = patch("sys.path", [str(cluster.directory), *sys.path])
        with patch.dict(os.environ, finding_service_in(cluster.directory)), installed:
            cluster.up()
        for number in ("40", "2"):
            cluster.bft("call", number, "--cluster", cluster.directory)
        cluster.bft("cluster", "down", cluster.directory)


def _all_have(cluster: ProcessCluster, position: str) -> bool:
    return len({replica[position] for replica in cluster.status()["replicas"]}) == 1


@contextmanager
def _recorded(archive: Path, service: str, *, replicas: int) -> Iterator[ProcessCluster]:
    with TemporaryDirectory() as temporary:
        cluster = ProcessCluster(Path(temporary, "golden"), replicas)
        with (
            valid_since_2020(),
            patch.object(PrivateKey, "generate", side_effect=map(key_of, KEY_FILES)),
        ):
            plan = MemberPlan(replicas=replicas, base_port=free_base_port(replicas))
            new_cluster.create_cluster(cluster.directory, plan, new_cluster.Terms(service=service, policy=Policy()))
        try:
            yield cluster
        finally:
            stop(cluster)
        with tarfile.open(Path(temporary, "archive"), "w:xz") as file:
            file.add(cluster.directory, ".", filter=_kept)
        shutil.copyfile(Path(temporary, "archive"), archive)


def _kept(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    member.uid, member.gid, member.uname, member.gname, member.mtime = 0, 0, "", "", 0
    return None if LEFT_OUT.fullmatch(Path(member.name).name) else member
