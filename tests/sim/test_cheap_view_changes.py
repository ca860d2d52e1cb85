"""A new view makes progress although its replicas abstain on old batches, and clients learn of it immediately."""

from collections.abc import Iterable
from itertools import product

import pytest
from msgspec.structs import replace

from bft.common.codec import MessageType
from bft.consensus.effects import Broadcast, Effect, Send
from bft.consensus.events import Unreachable
from bft.protocol.messages import WANTS_CHECKPOINT, Batches, RequestKind, Status
from bft.sim.behaviours.base import Behaviour
from bft.sim.behaviours.context import BehaviourContext
from bft.sim.machine.network import Hold
from tests.sim.idle_clusters import DEFAULTS, IdleCluster

pytestmark = pytest.mark.sim


class WithholdsProofs(Behaviour):
    """Once it attacks, it claims to have executed everything, but serves only `served` batches and casts no vote."""

    def __init__(self, served: int) -> None:
        self.attacks = False
        self._served = served

    def alter(self, effect: Send | Broadcast, context: BehaviourContext) -> Iterable[Effect]:
        message = effect.message
        if not self.attacks:
            return (effect,)
        if isinstance(message, Status):
            return (replace(effect, message=replace(message, last_executed=10**6, oldest_batch=1)),)
        if isinstance(message, Batches):
            return (replace(effect, message=Batches(message.batches[: self._served])),)
        return ()


class ClusterWithLiars(IdleCluster):
    def __init__(self, n: int, served: int) -> None:
        self._liar = WithholdsProofs(served)
        self.liars = [0, *range(n - 1, n - (n - 1) // 3, -1)]
        super().__init__(n=n, byzantine=tuple([(replica, "silent") for replica in self.liars]))

    def behaviour_of(self, text):
        return self._liar

    def depose_primary(self) -> None:
        """End view 0 without a timeout, and without the clients' noticing."""
        self._liar.attacks = True
        for host in self.correct:
            host.rounds.post(Unreachable(0))

    def execute_only_at(self, ahead: list[int]) -> None:
        """Begin view 1 while the other correct replicas are several pipelines behind."""
        behind = [host.id for host in self.correct if host.id not in ahead]
        asked = self.order(RequestKind.OFFSET, WANTS_CHECKPOINT)
        self.until(lambda: all(self.core(replica).last_executed >= asked for replica in behind))
        links = frozenset(product(range(self.options.n), behind))
        loss = Hold(links, frozenset({MessageType.COMMIT, MessageType.BATCHES}), drops=True)
        self.network.hold(loss)
        self.until(lambda: self.lead_of(ahead, behind) > 4 * DEFAULTS.pipeline_depth)
        self.depose_primary()
        self.until(lambda: all(self.core(host.id).view == 1 and self.core(host.id).active for host in self.correct))
        self.network.end_hold(loss)

    def lead_of(self, ahead: list[int], behind: list[int]) -> int:
        executed = [self.core(replica).last_executed for replica in range(self.options.n)]
        return min([executed[replica] for replica in ahead]) - max([executed[replica] for replica in behind])


@pytest.mark.parametrize("served", [0, 1], ids=["liars withhold", "liars trickle"])
@pytest.mark.parametrize(("n", "ahead"), [(4, [1]), (4, [2]), (4, [2, 3]), (7, [3]), (7, [2, 3, 4])])
def test_a_view_makes_progress_although_too_few_replicas_have_executed_its_old_batches(n, ahead, served):
    cluster = ClusterWithLiars(n, served)
    cluster.execute_only_at(ahead)
    assert cluster.latency_ns() < DEFAULTS.request_timeout_ns
    assert {cluster.core(host.id).view for host in cluster.correct} == {1}


@pytest.mark.essential
def test_a_client_turns_to_the_new_primary_before_it_retransmits():
    cluster = ClusterWithLiars(4, served=0)
    cluster.depose_primary()
    cluster.until(lambda: cluster.clients[0]._program.dispatcher.view == 1)
    assert cluster.core(1).last_executed == cluster.core(0).last_executed
