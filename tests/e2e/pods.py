"""Runs the objects of `bft cluster kubernetes` without Kubernetes, and changes the cluster's replicas meanwhile.

Each pod is a process with the files, directories and environment of the pod's StatefulSet, at a separate address.  The
names of the services are in /etc/hosts.  So the module needs separate network and mount namespaces:

    unshare --user --map-root-user --net --mount python -m tests.e2e.pods DIRECTORY
"""

import asyncio
import fcntl
import json
import re
import shutil
import signal
import socket
import struct
import subprocess
import sys
from base64 import b64decode
from pathlib import Path
from typing import Any

from bft.client import connect
from tests.e2e.harness import ENVIRONMENT, Cluster, load, read_back, wait_until

NAMES = 6
EVERYWHERE = "0.0.0.0"  # noqa: S104 (pods listen at all addresses of their own)
_SIOCSIFFLAGS = 0x8914
_IFF_UP = 1


def address(name: str) -> str:
    """Of the pod behind a service."""
    return f"127.0.1.{1 + int(name.removeprefix('bft-'))}"


def set_up_network(root: Path) -> None:
    """A loopback device on which the services have names."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as device:
        fcntl.ioctl(device, _SIOCSIFFLAGS, struct.pack("16sH14x", b"lo", _IFF_UP))
    hosts = root / "hosts"
    hosts.write_text("127.0.0.1 localhost\n" + "".join(f"{address(f'bft-{i}')} bft-{i}\n" for i in range(NAMES)))
    subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)


class Pods:
    """Stands in for a kubelet: one pod for each StatefulSet."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def apply(self, printed: str) -> list[str]:
        """`kubectl apply`: start the pods that do not run yet, and return the new pods' names."""
        items = json.loads(printed)["items"]
        secrets = {item["metadata"]["name"]: item["data"] for item in items if item["kind"] == "Secret"}
        sets = {item["metadata"]["name"]: item["spec"] for item in items if item["kind"] == "StatefulSet"}
        new = sorted(sets.keys() - self._running.keys())
        for name in new:
            self._start(name, sets[name]["template"]["spec"], secrets[name])
        return new

    def _start(self, name: str, pod: dict[str, Any], secret: dict[str, str]) -> None:
        place = self._root / name
        for directory in ("secret", "replica"):
            shutil.rmtree(place / directory, ignore_errors=True)
            (place / directory).mkdir(parents=True)
        (place / "volume").mkdir(exist_ok=True)
        for file, content in secret.items():
            (place / "secret" / file).write_bytes(b64decode(content))
        (place / "replica" / "first-start").touch()  # `kubectl exec`: every pod here is a new replica's
        (prepare,), (replica,) = pod["initContainers"], pod["containers"]
        *shell, script = prepare["command"]
        subprocess.run([*shell, re.sub(r"/(?=(secret|replica|volume)\b)", f"{place}/", script)], check=True)
        given = {each["name"]: each["value"] for each in replica["env"]}
        given = {
            key: value.replace(EVERYWHERE, address(name)).replace("/volume", f"{place}/volume")
            for key, value in given.items()
        }
        command = [sys.executable, "-m", "bft.cli.main", "replica", "run", str(place / "replica")]
        with (place / "log").open("ab") as log:
            self._running[name] = subprocess.Popen(command, env=ENVIRONMENT | given, stdout=log, stderr=log)

    def delete(self, name: str) -> None:
        """`kubectl delete statefulset,persistentvolumeclaim`: the pod and its volume are gone."""
        pod = self._running.pop(name)
        pod.send_signal(signal.SIGTERM)
        pod.wait()
        shutil.rmtree(self._root / name)

    def close(self) -> None:
        for name in list(self._running):
            self.delete(name)


async def change_replicas(root: Path) -> None:
    """From four to five, one replaced, and back to four, while clients write; no call fails."""
    cluster, pods = Cluster(root / "prod"), Pods(root / "pods")

    def objects() -> str:
        return cluster.bft("cluster", "kubernetes", cluster.directory, "--image", "bft:1")

    async def reconfigure(*arguments: str, starts: str) -> None:
        """As in docs/operating/operate.md: the command waits until the new replica's objects are applied."""
        changing = asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "bft.cli.main",
            "cluster",
            "reconfigure",
            str(cluster.directory),
            *arguments,
            env=ENVIRONMENT,
            stdout=subprocess.PIPE,
        )
        command = await changing
        assert command.stdout is not None
        if starts:
            while b"waits until it runs" not in (line := await command.stdout.readline()):
                assert line, "the command ended"
            assert await asyncio.to_thread(lambda: pods.apply(objects())) == [starts]
        said = await command.stdout.read()
        assert await command.wait() == 0, said

    cluster.bft("cluster", "init", cluster.directory, *(word for i in range(4) for word in ("--host", f"bft-{i}")))
    try:
        assert pods.apply(objects()) == [f"bft-{i}" for i in range(4)]
        await asyncio.to_thread(wait_until, lambda: cluster.status()["tolerates"] == 1)
        async with connect(cluster.directory, timeout=60.0) as client:
            async with load(client) as work:
                await work.grows(by=50)
                await reconfigure("--replicas", "5", "--host", "bft-4", starts="bft-4")
                await work.grows(by=50)
                await asyncio.to_thread(wait_until, lambda: cluster.status()["tolerates"] == 1)
                pods.delete("bft-2")
                await reconfigure("--replace", "2", "--host", "bft-2", starts="bft-2")
                await work.grows(by=50)
                await asyncio.to_thread(wait_until, lambda: cluster.status()["tolerates"] == 1)
                await reconfigure("--replicas", "4", starts="")
                pods.delete("bft-4")
                await work.grows(by=50)
            held = await read_back(client)
            assert {key: held.get(key) for key in work.done} == work.done
            assert [str(entry.peer) for entry in client.cluster.replicas] == [f"bft-{i}:7100" for i in range(4)]
        await asyncio.to_thread(wait_until, lambda: cluster.status()["tolerates"] == 1)
    finally:
        pods.close()


if __name__ == "__main__":
    place = Path(sys.argv[1])
    set_up_network(place)
    asyncio.run(change_replicas(place))
