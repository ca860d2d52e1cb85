"""A Kubernetes control plane without kubelets, on loopback, with a gateway as its store."""

import json
import secrets
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster

LEADERS: Final = ("kube-controller-manager", "kube-scheduler")  # each exits when it loses its leader lease
POLL_S: Final = 1.0

type Object = dict[str, Any]


class Refused(Exception):
    """kubectl failed; the text is kubectl's."""


class ControlPlane:
    """The processes, each with a log in `directory`. Leader election has Kubernetes' default timeouts."""

    def __init__(self, programs: Path, directory: Path, cluster: ProcessCluster) -> None:
        self._programs, self._directory, self._cluster = programs, directory, cluster
        self._store = f"127.0.0.1:{free_base_port(1)}"
        self._port = free_base_port(1)
        self._certificate = directory / "apiserver.crt"  # the API server makes the file
        self._accounts_key = directory / "accounts.key"
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self) -> None:
        """Start everything; returns when the API server is ready."""
        self._write_credentials()
        self.start_gateway()
        self._start_program("kube-apiserver", self._api_server_options())
        self.wait_until(lambda: self.kubectl("get", "--raw", "/readyz") == "ok")
        manager = {
            "use-service-account-credentials": "true",
            "service-account-private-key-file": self._accounts_key,
            "root-ca-file": self._certificate,
            "flex-volume-plugin-dir": self._directory / "plugins",
            "node-monitor-grace-period": "1h",  # no kubelet reports
            "node-startup-grace-period": "1h",
        }
        for name, options in zip(LEADERS, (manager, {}), strict=True):
            self._start_program(name, {"kubeconfig": self._directory / f"{name}.json", "secure-port": 0, **options})

    def start_gateway(self) -> None:
        bft = [sys.executable, "-m", "bft.cli.main"]
        self._start("gateway", [*bft, "etcd", str(self._cluster.directory), "--listen", self._store])

    def kill(self, name: str) -> None:
        """`kill -9`; returns when the process is gone."""
        process = self._processes.pop(name)
        process.kill()
        process.wait()

    def kill_all(self) -> None:
        for name in [*self._processes]:
            self.kill(name)

    def log(self, name: str) -> str:
        return (self._directory / f"{name}.log").read_text(errors="replace")

    def wait_until(self, condition: Callable[[], object]) -> None:
        """Wait until the condition holds, ignoring kubectl errors.  Fail as soon as a process exits."""
        while True:
            for name, process in self._processes.items():
                assert process.poll() is None, f"{name} exited:\n{self.log(name)[-1500:]}"
            with suppress(Refused):
                if condition():
                    return
            time.sleep(POLL_S)

    def kubectl(self, *arguments: str, given: Object | None = None) -> str:
        """Run kubectl as administrator, with the file `given`, and return the output.  Raises Refused."""
        command = self.kubectl_command(*arguments, *(() if given is None else ("--filename", "-")))
        done = subprocess.run(command, input=json.dumps(given), capture_output=True, text=True, check=False)
        if done.returncode:
            raise Refused(done.stderr)
        return done.stdout

    def kubectl_command(self, *arguments: str) -> list[str]:
        files = [f"--kubeconfig={self._directory / 'admin.json'}", f"--cache-dir={self._directory / 'cache'}"]
        return [str(self._programs / "kubectl"), *files, *arguments]

    def get(self, *arguments: str) -> Object:
        found: Object = json.loads(self.kubectl("get", *arguments, "--output=json"))
        return found

    def create(self, *objects: Object) -> None:
        self.kubectl("create", "--validate=false", given={"apiVersion": "v1", "kind": "List", "items": objects})

    def _api_server_options(self) -> dict[str, object]:
        return {
            "etcd-servers": f"http://{self._store}",
            "etcd-compaction-interval": "30s",
            "watch-cache-sizes": "configmaps#0",  # so the gateway itself serves each watch and each page of ConfigMaps
            "bind-address": "127.0.0.1",
            "secure-port": self._port,
            "advertise-address": "192.0.2.1",  # only written to the store; must not be a loopback address
            "service-cluster-ip-range": "10.96.0.0/16",
            "cert-dir": self._directory,
            "authorization-mode": "Node,RBAC",
            "token-auth-file": self._directory / "tokens.csv",
            "service-account-key-file": self._accounts_key,
            "service-account-signing-key-file": self._accounts_key,
            "service-account-issuer": "https://kubernetes.default.svc",
        }

    def _write_credentials(self) -> None:
        key = ec.generate_private_key(ec.SECP256R1())
        self._accounts_key.write_bytes(
            key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
        )
        server = {"server": f"https://127.0.0.1:{self._port}", "certificate-authority": str(self._certificate)}
        users = {"admin": "admin,admin,system:masters"} | {name: f"system:{name},{name}" for name in LEADERS}
        tokens = {name: secrets.token_hex(16) for name in users}
        (self._directory / "tokens.csv").write_text("".join(f"{tokens[name]},{users[name]}\n" for name in users))
        for name, token in tokens.items():
            kubeconfig = {
                "current-context": "test",
                "contexts": [{"name": "test", "context": {"cluster": "test", "user": name, "namespace": "trial"}}],
                "clusters": [{"name": "test", "cluster": server}],
                "users": [{"name": name, "user": {"token": token}}],
            }
            (self._directory / f"{name}.json").write_text(json.dumps(kubeconfig))

    def _start_program(self, name: str, options: dict[str, Any]) -> None:
        self._start(name, [str(self._programs / name), *(f"--{option}={value}" for option, value in options.items())])

    def _start(self, name: str, command: list[str]) -> None:
        with (self._directory / f"{name}.log").open("ab") as log:
            self._processes[name] = subprocess.Popen(command, stdout=log, stderr=log, env=ENVIRONMENT)


@contextmanager
def control_plane(programs: Path, directory: Path, cluster: ProcessCluster) -> Iterator[ControlPlane]:
    """Yields a control plane that runs until the block ends; kubectl works in the namespace `trial`."""
    directory.mkdir()
    plane = ControlPlane(programs, directory, cluster)
    try:
        plane.start()
        yield plane
    finally:
        plane.kill_all()
