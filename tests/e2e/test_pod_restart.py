"""The checks of a rolling restart of pods, with real replicas in processes that stand in for the pods."""

from collections.abc import Callable

import pytest

from bft.common.config.replica import load_replica
from bft.errors import ExitCode
from bft.ops.kubernetes.kubectl import Pod
from bft.ops.machines import launcher
from bft.ops.machines.placement import Placement
from bft.ops.status.observation import why_not_ready
from bft.releases.kept import start_with
from tests.helpers.processes.cluster import ProcessCluster, kill
from tests.helpers.processes.shop import DISCOUNT, DISCOUNTED, SERVICE, ShopCode, call
from tests.helpers.releases import release_of

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


class ProcessesAsPods:
    def __init__(self, shop: ProcessCluster) -> None:
        self.shop = shop
        self.evicted: list[int] = []
        self.while_down: Callable[[], object] = lambda: None

    def pods(self) -> dict[str, Pod]:
        found = {}
        for replica in range(self.shop.n):
            is_ready = not why_not_ready(load_replica(self.shop.replica(replica)).listen_admin)
            found[str(replica)] = Pod(str(replica), "prod", str(self.evicted.count(replica)), is_ready)
        return found

    def evict(self, pod: Pod) -> bool:
        replica = int(pod.name)
        self.evicted.append(replica)
        launcher.stop([self.shop.replica(replica)])
        self.while_down()
        start_with(self.shop.replica(replica), release_of(SERVICE))  # the image
        launcher.start(self.shop.replica(replica))
        return True

    def restart(self, *options: str, code: int = 0) -> str:
        return self.shop.bft("cluster", "restart", self.shop.directory, *options, code=code)


def in_pods(shop: ProcessCluster, monkeypatch: pytest.MonkeyPatch) -> ProcessesAsPods:
    pods = ProcessesAsPods(shop)
    Placement(in_pods=True).save(shop.directory)
    monkeypatch.setattr("bft.ops.running.pods.Kubectl", lambda *_: pods)
    monkeypatch.setattr("bft.ops.running.pods.pod_name", lambda entry: str(entry.id))
    return pods


def test_different_results_stop_the_rollout_and_the_previous_image_comes_back(found, code: ShopCode, monkeypatch):
    code.install(price=DISCOUNTED)
    shop = found()
    shop.up()
    pods = in_pods(shop, monkeypatch)
    monkeypatch.setenv(DISCOUNT, "10")
    pods.while_down = lambda: call(shop, "sell", "item=vase")
    assert "computed a different result" in pods.restart(code=ExitCode.SERVICE)
    (first,) = pods.evicted

    monkeypatch.delenv(DISCOUNT)
    pods.while_down = lambda: shop.bft("replica", "accept-results", shop.replica(first))
    pods.restart("--replica", str(first))
    kill(shop, 2 if first == 3 else 3)  # now every quorum needs the reverted replica
    assert call(shop, "sell", "item=vase") == "200"


def test_an_unapproved_release_reaches_at_most_one_pod(shop, code: ShopCode, monkeypatch):
    shop.up()
    pods = in_pods(shop, monkeypatch)
    pods.while_down = lambda: code.install(price=90)  # only the image has it
    assert "which is not approved" in pods.restart(code=ExitCode.SERVICE)
    (first,) = pods.evicted

    code.install(price=100)
    pods.while_down = lambda: None
    pods.restart()
    assert pods.evicted[1] == first
