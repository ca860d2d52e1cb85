"""`bft cluster restart` for pods, against a model of Kubernetes.  `make kubelet` uses a real one."""

from dataclasses import replace
from typing import Any
from unittest.mock import patch

import pytest

from bft.errors import ConfigurationError, EnvironmentFailure, ServiceError
from bft.ops.directory import ClusterDirectory
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.kubernetes.kubectl import Kubectl, Pod
from bft.ops.running import rolling_restart
from bft.ops.running.pods import Pods
from bft.ops.running.readiness import NotReady
from bft.ops.status.observation import Observation
from tests.helpers.status.reports import down, up


class Model(Kubectl):
    """Four pods under a disruption budget."""

    def __init__(self) -> None:
        self.existing = {f"bft-{n}-0": Pod(f"bft-{n}-0", "prod", "old", is_ready=True) for n in range(4)}
        self.evicted: list[str] = []
        self.does_image_work = True
        self.statuses: dict[int, dict[str, Any] | None] = {n: {} for n in range(4)}  # None: unreachable from here
        self.with_new_image: dict[str, Any] = {}

    def observe(self, _: ClusterDirectory, *, needs_root: bool = False) -> list[Observation]:
        """Replica 1 is the primary."""
        return [
            up(n, view=1, **status) if status is not None and self.existing[f"bft-{n}-0"].is_ready else down(n)
            for n, status in self.statuses.items()
        ]

    def pods(self) -> dict[str, Pod]:
        return dict(self.existing)

    def evict(self, pod: Pod) -> bool:
        if not all(other.is_ready for other in self.existing.values() if other is not pod):
            return False
        self.evicted.append(pod.name)
        self.existing[pod.name] = replace(pod, uid=f"{pod.uid}+", is_ready=self.does_image_work)
        self.statuses[int(pod.name[4])] = self.with_new_image
        return True


@pytest.fixture
def cluster(tmp_path):
    create_cluster(tmp_path / "prod", MemberPlan(hosts=[f"bft-{n}" for n in range(4)]), Terms())
    return ClusterDirectory.open(tmp_path / "prod")


def restart(cluster: ClusterDirectory, model: Model, only: int | None = None, dissent: object = None) -> None:
    pods = Pods(cluster, timeout_s=0, kubectl=model)
    with (
        patch.object(rolling_restart, "observe", model.observe),
        patch.object(rolling_restart, "find_dissent", return_value=dissent),
    ):
        rolling_restart.RollingRestart(cluster, pods, timeout_s=0).run(only)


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


def test_nothing_is_evicted_without_a_certificate_to_compare_the_results(cluster):
    (cluster.directory / "clients").rename(cluster.directory / "elsewhere")
    with pytest.raises(ConfigurationError, match="could not be compared"):
        restart(cluster, model := Model())
    assert model.evicted == []


def test_nothing_is_evicted_in_the_wrong_kubernetes_cluster(cluster):
    model = Model()
    del model.existing["bft-3-0"]
    with pytest.raises(EnvironmentFailure, match="context"):
        restart(cluster, model)
    assert model.evicted == []


def test_a_member_waits_while_another_members_replica_is_down(cluster):
    cluster.replica(3).rename(cluster.directory / "elsewhere")
    model = Model()
    model.statuses[3] = None
    with pytest.raises(NotReady, match="replica 3 does not answer"):
        restart(cluster, model)
    assert model.evicted == []


def test_ready_pods_are_not_evicted_while_they_cannot_be_checked(cluster):
    model = Model()
    model.statuses = dict.fromkeys(range(4))
    with pytest.raises(NotReady, match="does not answer"):
        restart(cluster, model)
    assert model.evicted == []


def test_only_the_replica_with_a_wrong_clock_may_be_restarted(cluster):
    model = Model()
    model.statuses[3] = {"obstacle": "clock"}
    with pytest.raises(NotReady, match="replica 3 does not vote, because its clock"):
        restart(cluster, model, only=2)
    restart(cluster, model)
    assert model.evicted[0] == "bft-3-0"


def test_an_image_with_an_unapproved_release_stops_the_rollout_at_the_first_pod(cluster):
    model = Model()
    model.statuses = {n: {"approved_code": "a", "release": {"code": "a", "is_bound": True}} for n in range(4)}
    model.with_new_image = {"approved_code": "a", "release": {"code": "b", "is_bound": True, "may_execute": False}}
    with pytest.raises(ServiceError, match="release b, which is not approved"):
        restart(cluster, model)
    assert model.evicted == ["bft-0-0"]


def test_different_results_stop_the_rollout_at_the_first_pod(cluster):
    with pytest.raises(ServiceError, match="replica 0 computed a different result"):
        restart(cluster, model := Model(), dissent=([0], "a request"))
    assert model.evicted == ["bft-0-0"]


def test_an_answer_from_the_evicted_process_is_not_mistaken_for_a_restart(cluster):
    model = Model()
    model.with_new_image = {"uptime_s": 86_400}
    with pytest.raises(NotReady, match="its new process does not answer"):
        restart(cluster, model)
