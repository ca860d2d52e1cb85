"""docs/operating/kubernetes.md, followed as written under a real kubelet while a client writes: `make kubelet`."""

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.helpers.processes.cluster import wait_until
from tests.helpers.programs import need, skip_unless_required
from tests.helpers.repository import ROOT
from tests.outside.kubernetes.images import Images
from tests.outside.kubernetes.node import CNI_PLUGINS, Node, running_node

PAGE = ROOT / "docs" / "operating" / "kubernetes.md"
IMAGE = "registry.example/bft"
NOT_RUN = {"Build the image", "Monitoring"}  # they need Docker, and the Prometheus Operator
PODS = [f"bft-{number}-0" for number in range(4)]
# Each block inherits the variables and the function of the earlier blocks, as in one terminal.
_REMEMBER = "{ declare -p image options; declare -f apply; } > state.new; mv state.new state.sh"


def blocks_by_heading() -> dict[str, list[str]]:
    sections = re.split(r"(?m)^#+ (.*)\n", PAGE.read_text())[1:]
    found = {
        heading: re.findall(r"(?ms)^```sh\n(.*?)^```", text)
        for heading, text in zip(sections[::2], sections[1::2], strict=True)
    }
    return {heading: blocks for heading, blocks in found.items() if blocks}


class Operator:
    """Types the page's commands, in a directory on the node."""

    def __init__(self, node: Node, directory: Path) -> None:
        self.node = node
        self.directory = directory
        self.unread = {heading: blocks for heading, blocks in blocks_by_heading().items() if heading not in NOT_RUN}
        self._environment = node.environment | {"PYTHONPATH": str(ROOT)}
        self._environment["PATH"] = f"{Path(sys.executable).parent}:{self._environment['PATH']}"
        (directory / "state.sh").touch()

    def next_block(self, heading: str) -> str:
        block = self.unread[heading].pop(0)
        if not self.unread[heading]:
            del self.unread[heading]
        return block

    def start(self, script: str) -> subprocess.Popen[str]:
        command = self.node.inside("bash", "-ec", f"set -o pipefail; . state.sh\n{script}", directory=self.directory)
        pipe = subprocess.PIPE
        return subprocess.Popen(
            command, env=self._environment, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True
        )

    def type(self, script: str, *, code: int = 0) -> str:
        process = self.start(script)
        said, _ = process.communicate()
        assert process.returncode == code, f"{script}\n{said}\n{self.node.kubectl('get', 'pods', '--all-namespaces')}"
        return said

    def follow(self, heading: str) -> str:
        """Run the next block under the heading."""
        return self.type(f"{self.next_block(heading)}\n{_REMEMBER}")

    def findings(self, cluster: str = "prod") -> list[str]:
        found: list[str] = json.loads(self.type(f"bft cluster status {cluster} --json || true"))["findings"]
        return found

    def uids(self) -> list[str]:
        return self.node.kubectl("get", "pods", *PODS, "--output=jsonpath={.items[*].metadata.uid}").split()

    def await_ready(self, pod: str, namespace: str = "prod") -> None:
        waiting = ("kubectl", "wait", f"--namespace={namespace}", f"pod/{pod}", "--for=condition=Ready")
        wait_until(lambda: self.node.run(*waiting).returncode == 0)


# --- the steps


def found(operator: Operator) -> None:
    operator.follow("Create a cluster")
    wait_until(lambda: sum("waiting for its first start" in each for each in operator.findings()) == 4)
    assert "true" not in operator.node.kubectl("get", "pods", "--output=jsonpath={..containerStatuses[*].ready}")
    assert "makes progress" in operator.follow("Order the first start")
    assert "first start" not in operator.type("bft cluster begin prod")
    for pod in PODS:
        operator.await_ready(pod)


def add_clients(operator: Operator) -> None:
    operator.follow("Clients")
    operator.follow("Gateways, an archive and backups")
    assert "OK" in operator.follow("Gateways, an archive and backups")
    wait_until(lambda: "has all" in operator.node.run("kubectl", "logs", "prod-archive-0").stdout)


def lose_a_pod(operator: Operator) -> None:
    """The primary's process is killed, and then its pod is deleted."""
    primary = json.loads(operator.type("bft cluster status prod --json"))["primary"]
    path = "--output=jsonpath={.status.containerStatuses[0].containerID}"
    container = operator.node.kubectl("get", "pod", PODS[primary], path).removeprefix("containerd://")
    operator.type(f"ctr --namespace k8s.io tasks kill --signal KILL {container}; kubectl delete pod {PODS[primary]}")
    operator.await_ready(PODS[primary])


def lose_a_volume(operator: Operator) -> None:
    before = operator.node.volume_of("volume-bft-2-0")
    operator.follow("A lost volume")
    assert operator.node.volume_of("volume-bft-2-0") != before
    assert '"rejoined"' in operator.node.kubectl("logs", "bft-2-0")


def evict_all(operator: Operator) -> None:
    """Simulate four concurrent drains.  Only the disruption budget makes the evictions take turns."""

    def evict(pod: str) -> None:
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        command = ("kubectl", "create", f"--raw=/api/v1/namespaces/prod/pods/{pod}/eviction", "--filename=-")
        while operator.node.run(*command, text=eviction).returncode:
            time.sleep(1)

    before = operator.uids()
    with ThreadPoolExecutor(len(PODS)) as pool:
        list(pool.map(evict, PODS))
    listing = ("get", "pods", "--output=jsonpath={.items[*].metadata.uid}")
    wait_until(lambda: set(before).isdisjoint(operator.node.kubectl(*listing).split()))
    for pod in PODS:
        operator.await_ready(pod)


def keep_in_git(operator: Operator) -> None:
    """An overlay's image reaches the pods' status, and restarts nothing."""
    before = operator.uids()
    operator.follow("Keep the objects in Git")
    assert not any("PRIVATE KEY" in path.read_text() for path in (operator.directory / "base").iterdir())
    (operator.directory / "overlay").mkdir()
    overlay = {"resources": ["../base"], "images": [{"name": IMAGE, "newTag": "2"}]}
    (operator.directory / "overlay" / "kustomization.yaml").write_text(json.dumps(overlay))
    assert f"{IMAGE}:1" not in operator.type("kubectl kustomize overlay")
    operator.type("kubectl apply --kustomize overlay")
    wait_until(lambda: sum("was applied" in each for each in operator.findings()) == 4)
    assert operator.uids() == before


def roll_out(operator: Operator) -> None:
    """An image that does not exist stops the first replica and no other, and the next rollout begins there."""
    before = operator.uids()
    said = operator.type(f"image={IMAGE}:missing; options=(); apply; bft cluster restart prod --timeout 8", code=7)
    assert "restart aborted" in said
    assert len(set(before) & set(operator.uids())) == 3
    operator.follow("Roll out an image")
    images = operator.node.kubectl("get", "pods", *PODS, "--output=jsonpath={.items[*].spec.containers[0].image}")
    assert set(images.split()) == {f"{IMAGE}:2"}
    assert not any("was applied" in each for each in operator.findings())


def replace_the_ca(operator: Operator) -> None:
    before, (calls,) = operator.uids(), blocks_by_heading()["Gateways, an archive and backups"][1:]
    operator.follow("Replace the CA")
    operator.follow("Replace the CA")
    assert "OK" in operator.type(calls)
    assert operator.uids() == before


def replace_a_replica(operator: Operator) -> None:
    changing = operator.start(operator.next_block("Change the replicas"))
    assert changing.stdout is not None
    while "waits until the replica is running" not in (line := changing.stdout.readline()):
        assert line, "the command has ended"
    operator.follow("Change the replicas")
    said = changing.stdout.read()
    changing.communicate()
    assert changing.returncode == 0, said
    assert "accepted its first start" in said
    operator.await_ready("bft-2-0")


def repair(operator: Operator) -> None:
    volume = operator.node.volume_of("volume-bft-1-0")
    operator.type("kubectl scale statefulset bft-1 --replicas 0; kubectl wait pod/bft-1-0 --for delete --timeout 1m")
    for base in volume.glob("data/base-*"):
        base.write_bytes(base.read_bytes()[:20])
    operator.type("kubectl scale statefulset bft-1 --replicas 1")
    wait_until(lambda: "bft replica repair" in operator.node.run("kubectl", "describe", "pod", "bft-1-0").stdout)
    operator.follow("Repair")
    assert (volume / "data" / "discarded-1").is_dir()


def enlarge_the_volumes(operator: Operator) -> None:
    before = operator.uids()
    operator.follow("A larger volume")
    assert operator.uids() == before


def fetch_a_backup(operator: Operator) -> None:
    assert "valid: " in operator.follow("Fetch a backup")


def restore(operator: Operator) -> None:
    """A volume of the restored cluster is lost too, before that cluster has a checkpoint of its own."""
    before = operator.uids()
    assert operator.follow("Restore beside the running cluster").endswith("hello")
    operator.type("kubectl delete --namespace drill pvc/volume-bft-3-0 pod/bft-3-0")
    operator.await_ready("bft-3-0", "drill")
    assert operator.uids() == before
    operator.type("kubectl delete namespace drill --wait=false")


def use_forwards(operator: Operator) -> None:
    """From a machine that has only the API server: the pods' names resolve to the forwards."""
    (operator.directory / "hosts").write_text("127.0.0.1 localhost\n")
    (operator.directory / "forwards.sh").write_text(
        f"""mount --bind hosts /etc/hosts
        sudo() {{ "$@"; }}
        {operator.next_block("Reach the replicas")}
        until bft cluster status prod | grep '4 of 4'; do sleep 1; done
        bft cluster restart prod --replica 3
        until bft cluster status prod | grep '4 of 4'; do sleep 1; done
        """
    )
    operator.type("unshare --mount --pid --fork bash -e forwards.sh")


STEPS: list[Callable[[Operator], None]] = [
    add_clients,
    lose_a_pod,
    lose_a_volume,
    evict_all,
    keep_in_git,
    roll_out,
    replace_the_ca,
    replace_a_replica,
    repair,
    enlarge_the_volumes,
    fetch_a_backup,
    use_forwards,
    restore,
]


@contextmanager
def writing(operator: Operator) -> Iterator[Callable[[], list[str]]]:
    """Yields a function for the writes since its last call and their longest wait.  Fails if a write is lost."""
    with operator.start("exec python -m tests.outside.kubernetes.writer prod") as writer:

        def figures() -> list[str]:
            assert writer.stdin is not None
            assert writer.stdout is not None
            writer.stdin.write("\n")
            writer.stdin.flush()
            while not re.fullmatch(r"\d+ [\d.]+\n", line := writer.stdout.readline()):
                assert line, "the writer has ended"
                sys.stdout.write(f"the writer says: {line}")
            return line.split()

        yield figures
        said, _ = writer.communicate()
        assert writer.returncode == 0, said


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    if "KUBELET_BIN" not in os.environ:
        pytest.skip("`make kubelet` runs this test")
    need(
        "buildah",
        "containerd",
        "curl",
        "etcd",
        "etcdctl",
        "ip",
        "iptables",
        "mmdebstrap",
        "runc",
        f"{CNI_PLUGINS}/bridge",
    )
    if os.geteuid() or not Path("/sys/fs/cgroup/memory").is_dir():
        skip_unless_required("a kubelet in namespaces needs root, and cgroups v1")
    programs = Path(os.environ["KUBELET_BIN"])
    images = Images(programs.parent / "images")
    archives = [images.base(), images.product(f"{IMAGE}:1", ROOT)]
    with running_node(tmp_path / "node", programs, archives) as node:
        node.tag(f"{IMAGE}:1", f"{IMAGE}:2")
        (tmp_path / "work").mkdir()
        yield Operator(node, tmp_path / "work")


@pytest.mark.e2e
@pytest.mark.slow
@pytest.mark.timeout(2400)
def test_an_operator_follows_the_manual_and_no_write_is_lost(operator):
    found(operator)
    sys.stdout.write(f"\n{'step':24}seconds  writes  longest wait\n")
    with writing(operator) as figures:
        for step in STEPS:
            began = time.monotonic()
            step(operator)
            writes, wait_s = figures()
            name = step.__name__.replace("_", " ")
            sys.stdout.write(f"{name:24}{time.monotonic() - began:7.0f}{writes:>8}{wait_s:>12} s\n")
            sys.stdout.flush()
    assert operator.unread == {}


def test_no_recipe_runs_a_command_inside_a_pod():
    assert not re.search(r"kubectl (exec|cp)", PAGE.read_text())
