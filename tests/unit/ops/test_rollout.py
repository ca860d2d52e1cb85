"""`bft cluster restart` for pods, against a model of Kubernetes.  tests/e2e/test_kubelet.py uses a real one."""

from dataclasses import replace

import pytest

from bft.errors import EnvironmentFailure
from bft.ops.directory import ClusterDirectory
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.kubernetes import rollout
from bft.ops.kubernetes.kubectl import Kubectl, Pod
from bft.ops.kubernetes.rollout import Rollout
from bft.ops.running.lifecycle import NotReady


class Model(Kubectl):
    """Four pods under a disruption budget."""

    def __init__(self) -> None:
        self.existing = {f"bft-{n}-0": Pod(f"bft-{n}-0", "prod", "old", is_ready=True) for n in range(4)}
        self.evicted: list[str] = []
        self.does_image_work = True

    def pods(self) -> dict[str, Pod]:
        return dict(self.existing)

    def evict(self, pod: Pod) -> bool:
        if not all(other.is_ready for other in self.existing.values() if other is not pod):
            return False
        self.evicted.append(pod.name)
        self.existing[pod.name] = replace(pod, uid=f"{pod.uid}+", is_ready=self.does_image_work)
        return True


@pytest.fixture
def condition(monkeypatch):
    """What the replicas say."""
    said = {"primary": 1, "tolerates": 1, "reachable": 4, "summary": "makes progress, but tolerates no further fault"}
    monkeypatch.setattr(rollout, "observe", lambda _: [])
    monkeypatch.setattr(rollout, "describe", lambda *_: said)
    return said


@pytest.fixture
def cluster(tmp_path, condition):
    create_cluster(tmp_path / "prod", MemberPlan(hosts=[f"bft-{n}" for n in range(4)]), Terms())
    return ClusterDirectory.open(tmp_path / "prod")


def restart(cluster: ClusterDirectory, model: Model) -> None:
    Rollout(cluster, timeout_s=0, kubectl=model).one_at_a_time()


def test_the_primary_is_evicted_last(cluster):
    restart(cluster, model := Model())
    assert model.evicted == ["bft-0-0", "bft-2-0", "bft-3-0", "bft-1-0"]


def test_a_bad_image_stops_one_replica_and_the_next_rollout_begins_there(cluster):
    model = Model()
    model.does_image_work = False
    with pytest.raises(NotReady, match="bft-0-0 is not ready"):
        restart(cluster, model)
    assert model.evicted == ["bft-0-0"]
    model.existing["bft-0-0"] = replace(model.existing["bft-0-0"], is_ready=True)
    model.existing["bft-3-0"] = replace(model.existing["bft-3-0"], is_ready=False)
    model.does_image_work = True
    restart(cluster, model)
    assert model.evicted[1] == "bft-3-0"


def test_nothing_is_evicted_in_the_wrong_kubernetes_cluster(cluster):
    model = Model()
    del model.existing["bft-3-0"]
    with pytest.raises(EnvironmentFailure, match="context"):
        restart(cluster, model)
    assert model.evicted == []


def test_a_member_waits_while_another_members_replica_is_down(cluster, condition):
    cluster.replica(3).rename(cluster.directory / "elsewhere")
    condition["tolerates"] = 0
    with pytest.raises(NotReady, match="tolerates no further fault"):
        restart(cluster, model := Model())
    assert model.evicted == []
