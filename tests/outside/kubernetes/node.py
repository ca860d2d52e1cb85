"""A single-node Kubernetes, with the real kubelet, containerd, kube-proxy and CoreDNS.  Needs root, and cgroups v1.

The node has namespaces of its own without a route to the outside, and cgroups below the caller's.  It changes nothing
else on the machine.  Two things differ from a production cluster: the volumes are directories from a fixed pool, and
every pod requests almost no CPU, so that two clusters fit on a small machine.
"""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from tests.helpers.processes.cluster import wait_until
from tests.outside.kubernetes.images import BASE

ADDRESS: Final = "10.88.0.1"
CNI_PLUGINS: Final = "/usr/lib/cni"
_NAMESPACES: Final = ("--mount", "--net", "--pid", "--uts", "--ipc", "--cgroup")
_BOOT: Final = Path(__file__).with_name("boot.sh")
_VOLUMES: Final = 24
_CONTAINERD: Final = f"""\
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{BASE}"
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{CNI_PLUGINS}"
conf_dir = "DIRECTORY/cni"
"""
_NETWORK: Final = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "plugins": [
        {
            "type": "bridge",
            "bridge": "pods",
            "isGateway": True,
            "ipam": {"type": "host-local", "subnet": "10.88.0.0/24"},
        }
    ],
}
_KUBELET: Final = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"webhook": {"enabled": False}, "x509": {"clientCAFile": "node.crt"}},
    "authorization": {"mode": "AlwaysAllow"},
    "cgroupDriver": "cgroupfs",
    "clusterDNS": [ADDRESS],
    "clusterDomain": "cluster.local",
    "evictionHard": {"nodefs.available": "100Mi"},
    "failSwapOn": False,
    "imageGCHighThresholdPercent": 100,
    "oomScoreAdj": 0,
    "protectKernelDefaults": True,
    "resolvConf": "",
    "volumePluginDir": "/run/volume-plugins",
}
_SMALL_REQUESTS: Final = (
    '[JSONPatch{op: "add", path: "/spec/containers/0/resources/requests", value: {"cpu": "50m", "memory": "64Mi"}}]'
)


class Node:
    """A running node."""

    def __init__(self, directory: Path, programs: Path) -> None:
        """`programs` contains the Kubernetes binaries and CoreDNS."""
        self.directory = directory
        self.environment = os.environ | {
            "PATH": f"{programs}:{os.environ['PATH']}",
            "KUBECONFIG": str(directory / "user.conf"),
            "KUBECACHEDIR": str(directory / "cache"),
        }

    def inside(self, *command: str | Path, directory: Path | None = None) -> list[str]:
        """A command line that runs `command` where kubectl works and the Services' names resolve."""
        pid = (self.directory / "pid").read_text().strip()
        return ["nsenter", f"--target={pid}", *_NAMESPACES, "env", f"--chdir={directory or '/'}", *map(str, command)]

    def run(self, *command: str | Path, text: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self.inside(*command), input=text, env=self.environment, capture_output=True, text=True, check=False
        )

    def kubectl(self, *arguments: str | Path, text: str = "") -> str:
        done = self.run("kubectl", *arguments, text=text)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def load(self, archive: Path) -> None:
        """Load an image into the node."""
        done = self.run("ctr", "--namespace=k8s.io", "images", "import", archive)
        assert done.returncode == 0, done.stderr

    def tag(self, image: str, new_name: str) -> None:
        assert self.run("ctr", "--namespace=k8s.io", "images", "tag", image, new_name).returncode == 0

    def volume_of(self, claim: str) -> Path:
        return self.directory / "volumes" / self.kubectl("get", "pvc", claim, "--output=jsonpath={.spec.volumeName}")


@contextmanager
def running_node(directory: Path, programs: Path, images: list[Path]) -> Iterator[Node]:
    """Start a node in a new directory, with the archives in `images`, and end it after the block."""
    node = Node(directory, programs)
    _configure(directory)
    with _own_cgroups() as groups, (directory / "boot.log").open("wb") as log:
        joining = "".join(f"echo $$ > {group}/cgroup.procs; " for group in groups)
        boot = ["unshare", *_NAMESPACES, "--fork", "--kill-child", "bash", str(_BOOT), ADDRESS]
        process = subprocess.Popen(
            ["sh", "-ec", f'{joining} exec "$@"', "-", *boot],
            cwd=directory,
            env=node.environment,
            stdout=log,
            stderr=log,
        )
        try:
            wait_until(lambda: (directory / "pid").exists() or process.poll() is not None)
            assert process.poll() is None, (directory / "boot.log").read_text()
            wait_until(lambda: node.run("ctr", "version").returncode == 0)
            for archive in images:
                node.load(archive)
            wait_until(lambda: node.run("kubectl", "wait", "node/node", "--for=condition=Ready").returncode == 0)
            node.kubectl("apply", "--filename=-", text=json.dumps(_cluster_objects(directory)))
            yield node
        finally:
            process.send_signal(signal.SIGKILL)
            process.wait()


@contextmanager
def _own_cgroups() -> Iterator[list[Path]]:
    groups = []
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers:
            groups.append(Path(f"/sys/fs/cgroup/{controllers.removeprefix('name=')}{path}", f"bft-node-{os.getpid()}"))
    for group in groups:
        group.mkdir()
        for name in ("cpuset.cpus", "cpuset.mems"):
            if (group / name).exists():
                (group / name).write_text((group.parent / name).read_text())

    def remove() -> bool:
        for group in groups:
            for path, _, _ in os.walk(group, topdown=False):
                with suppress(OSError):  # its processes are still ending
                    Path(path).rmdir()
        return not any(group.exists() for group in groups)

    try:
        yield groups
    finally:
        wait_until(remove)


def _configure(directory: Path) -> None:
    """One self-signed certificate serves as the CA, as every server's, and as the administrator's."""
    (directory / "cni").mkdir(parents=True)
    certificate, key = directory / "node.crt", directory / "node.key"
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=node/O=system:masters"]
    request += ["-addext", f"subjectAltName=IP:{ADDRESS}", "-keyout", str(key), "-out", str(certificate)]
    subprocess.run(request, capture_output=True, check=True)
    server = {"server": f"https://{ADDRESS}:6443", "certificate-authority": str(certificate)}
    kubeconfig = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "node", "cluster": server}],
        "users": [{"name": "node", "user": {"client-certificate": str(certificate), "client-key": str(key)}}],
        "contexts": [{"name": "node", "context": {"cluster": "node", "user": "node"}}],
        "current-context": "node",
    }
    files = {
        "system.conf": json.dumps(kubeconfig),
        "user.conf": json.dumps(kubeconfig),
        "kubelet.json": json.dumps(_KUBELET),
        "cni/pods.conflist": json.dumps(_NETWORK),
        "containerd.toml": _CONTAINERD.replace("DIRECTORY", str(directory)),
        "resolv.conf": f"nameserver {ADDRESS}\nsearch cluster.local\noptions ndots:5\n",
        "Corefile": ".:53 {\n  kubernetes cluster.local {\n    kubeconfig system.conf node\n  }\n}\n",
    }
    for name, text in files.items():
        (directory / name).write_text(text)


def _cluster_objects(directory: Path) -> dict[str, Any]:
    """A default storage class with its pool of volumes, and the policy that shrinks the pods' requests."""
    default = {"storageclass.kubernetes.io/is-default-class": "true"}
    items: list[dict[str, Any]] = [
        {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": "local", "annotations": default},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
            "allowVolumeExpansion": True,
        }
    ]
    on_any_node = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}]}
    for number in range(_VOLUMES):
        path = directory / "volumes" / f"local-{number}"
        path.mkdir(parents=True)
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(path)},
            "nodeAffinity": {"required": on_any_node},
        }
        items.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": spec})
    new_pods = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    policy = {
        "matchConstraints": {"resourceRules": [new_pods]},
        "reinvocationPolicy": "Never",
        "failurePolicy": "Ignore",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": _SMALL_REQUESTS}}],
    }
    common = {"apiVersion": "admissionregistration.k8s.io/v1beta1", "metadata": {"name": "small"}}
    items.append(common | {"kind": "MutatingAdmissionPolicy", "spec": policy})
    items.append(common | {"kind": "MutatingAdmissionPolicyBinding", "spec": {"policyName": "small"}})
    return {"apiVersion": "v1", "kind": "List", "items": items}
