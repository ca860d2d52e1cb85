"""A new view makes progress although its replicas abstain on old batches, and clients learn of it immediately."""

from collections.abc import Callable, Iterable
from itertools import product

import pytest
from msgspec.structs import replace

from bft.common.codec import MessageType
from bft.consensus.effects import Broadcast, Effect, Send
from bft.consensus.events import Event, Received, Unreachable
from bft.protocol.messages import (
    WANTS_CHECKPOINT,
    Authenticated,
    Batches,
    Commit,
    NewView,
    Prepare,
    PrePrepare,
    RequestKind,
    Status,
)
from bft.sim.behaviours.base import Behaviour
from bft.sim.behaviours.context import BehaviourContext
from bft.sim.machine.network import Hold
from tests.sim.idle_clusters import DEFAULTS, IdleCluster

pytestmark = pytest.mark.sim
_PROOFS = MessageType.COMMIT, MessageType.BATCHES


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


class TricklesVotes(WithholdsProofs):
    """Once it attacks, it claims to have nothing, and completes one old batch in each status interval with its votes.

    The lagging replicas are therefore never stalled, and only one peer is ahead of them.
    """

    def __init__(self) -> None:
        super().__init__(served=0)
        self.lagging_at: Callable[[], int] = lambda: 0
        self._headers: dict[int, Authenticated[PrePrepare]] = {}

    def hear(self, event: Event, context: BehaviourContext) -> Iterable[Event]:
        if isinstance(event, Received) and isinstance(new_view := getattr(event.message, "message", None), NewView):
            self._headers = {header.message.seq: header for header in new_view.pre_prepares}
            self.wake_ns = context.now_ns
        return (event,)

    def alter(self, effect: Send | Broadcast, context: BehaviourContext) -> Iterable[Effect]:
        if self.attacks and isinstance(effect.message, Status):
            return (replace(effect, message=replace(effect.message, last_executed=0)),)
        return super().alter(effect, context)

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        out = super().transform(effects, context)
        if self.wake_ns is not None and context.now_ns >= self.wake_ns:
            self.wake_ns = context.now_ns + DEFAULTS.status_interval_ns // 2
            if header := self._headers.get(self.lagging_at() + 1):
                commit = Commit(header.message.view, header.message.seq, header.message.digest, context.id)
                out.append(Broadcast(context.signer.sign(Prepare(header, context.id))))
                out.append(Broadcast(context.signer.sign(commit)))
        return out


class ClusterWithLiars(IdleCluster):
    def __init__(self, n: int, liar: WithholdsProofs) -> None:
        self._liar = liar
        self.liars = [0, *range(n - 1, n - (n - 1) // 3, -1)]
        super().__init__(n=n, byzantine=tuple([(replica, "silent") for replica in self.liars]))

    def behaviour_of(self, text):
        return self._liar

    def depose_primary(self) -> None:
        """End view 0 without a timeout, and without the clients' noticing."""
        self._liar.attacks = True
        for host in self.correct:
            host.rounds.post(Unreachable(0))

    def execute_only_at(self, ahead: list[int], *, trickled: int = 0) -> None:
        """Begin view 1 while the other correct replicas are far behind, and can fetch only after `trickled` batches."""
        behind = [host.id for host in self.correct if host.id not in ahead]
        asked = self.order(RequestKind.OFFSET, WANTS_CHECKPOINT)
        self.until(lambda: all(self.core(replica).last_executed >= asked for replica in behind))
        links = frozenset(product(range(self.options.n), behind))
        commits, batches = [Hold(links, frozenset({kind}), drops=True) for kind in _PROOFS]
        self.network.hold(commits)
        self.network.hold(batches)
        self.until(lambda: self.lead_of(ahead, behind) > 4 * DEFAULTS.pipeline_depth)
        self.depose_primary()
        self.until(lambda: any(self.core(host.id).view for host in self.correct))
        self.network.end_hold(commits)
        self.until(lambda: all(self.core(host.id).view == 1 and self.core(host.id).active for host in self.correct))
        self.until(lambda: self.core(behind[0]).last_executed >= asked + trickled)
        self.network.end_hold(batches)

    def lead_of(self, ahead: list[int], behind: list[int]) -> int:
        executed = [self.core(replica).last_executed for replica in range(self.options.n)]
        return min([executed[replica] for replica in ahead]) - max([executed[replica] for replica in behind])


@pytest.mark.parametrize("served", [0, 1], ids=["liars withhold", "liars trickle"])
@pytest.mark.parametrize(("n", "ahead"), [(4, [1]), (4, [2]), (4, [2, 3]), (7, [3]), (7, [2, 3, 4])])
def test_a_view_makes_progress_although_too_few_replicas_have_executed_its_old_batches(n, ahead, served):
    cluster = ClusterWithLiars(n, WithholdsProofs(served))
    cluster.execute_only_at(ahead)
    assert cluster.latency_ns() < DEFAULTS.request_timeout_ns
    assert {cluster.core(host.id).view for host in cluster.correct} == {1}


def test_a_liar_cannot_pace_the_lagging_replicas_with_its_votes():
    liar = TricklesVotes()
    cluster = ClusterWithLiars(4, liar)
    liar.lagging_at = lambda: min(cluster.core(1).last_executed, cluster.core(3).last_executed)
    cluster.execute_only_at([2], trickled=5)
    assert cluster.latency_ns() < DEFAULTS.request_timeout_ns // 2


@pytest.mark.essential
def test_a_client_turns_to_the_new_primary_before_it_retransmits():
    cluster = ClusterWithLiars(4, WithholdsProofs(served=0))
    cluster.depose_primary()
    cluster.until(lambda: cluster.clients[0]._program.dispatcher.view == 1)
    assert cluster.core(1).last_executed == cluster.core(0).last_executed
