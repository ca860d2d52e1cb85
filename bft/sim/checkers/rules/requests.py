"""The rules for relaying, timing and answering requests."""

from __future__ import annotations

from bft.core import effects as fx
from bft.core.events import ClientRequest, Start
from bft.protocol.messages import ReplicaId, Reply, Request, RequestId
from bft.sim.checkers.rules.base import ClusterFacts, Moment, Rules, when
from bft.sim.checkers.rules.knowledge import Knowledge


class RequestRules(Rules):
    """Checks the rules of "A bound on delay" in docs/consensus.md that do not depend on the cost of a request."""

    def __init__(self, known: Knowledge, facts: ClusterFacts) -> None:
        super().__init__(known, facts)
        self._asked: set[RequestId] = set()  # by a client, on its own connection
        self._relayed_ns: dict[RequestId, int] = {}  # when each unanswered request was first relayed in this view
        # The shortest timeouts that have been in force, because a running timer keeps its deadline.
        self.request_timeout_ns = known.parameters.request_timeout_ns
        self.view_change_timeout_ns = known.parameters.view_change_timeout_ns
        self.may_be_slow = False  # a proposal in this view was late enough to justify a complaint

    @property
    def longest_wait_ns(self) -> int:
        """How long the primary has known about the oldest request that this replica is still waiting for."""
        known = self.known
        in_flight = [each.since_ns for seq, each in known.accepted.items() if seq > known.executed]
        return known.now_ns - min((known.now_ns, *self._relayed_ns.values(), *in_flight))

    @when(Moment.EVENT, Start)
    @when(Moment.EFFECT, fx.Executed, fx.CatchingUp)
    def _note_timeouts(self, _: object) -> None:
        agreed = self.known.host.executor.parameters
        self.request_timeout_ns = min(self.request_timeout_ns, agreed.request_timeout_ns)
        self.view_change_timeout_ns = min(self.view_change_timeout_ns, agreed.view_change_timeout_ns)

    @when(Moment.EVENT, ClientRequest)
    def check_request_is_answered(self, event: ClientRequest) -> None:
        """A client whose request is rejected gets a refusal, or the cached result if the replica may sign it."""
        known = self.known
        self._asked.add(event.request.message.id)
        if known.has_effect(fx.Rejected) and not (known.has_effect(fx.SendReply) or known.is_recovering):
            self.fail("rejected a client's request without an answer")

    @when(Moment.SENT, Request)
    def check_relay(self, receiver: ReplicaId | None, request: Request) -> None:
        """A backup relays to the primary of its view, and only what a client sent it or a batch contains."""
        known = self.known
        if receiver != known.primary or known.is_primary or not known.is_active:
            self.fail("relayed a request to a replica that is not the primary of its active view")
        if request.id not in self._asked:
            self._asked.update([each.message.id for batch in known.bodies.values() for each in batch.requests])
        if request.id not in self._asked:
            self.fail("relayed a request that only a peer had sent to it")
        self._relayed_ns.setdefault(request.id, known.now_ns)

    @when(Moment.RECEIVED, Request)
    def check_relay_is_accepted(self, sender: ReplicaId, _: Request) -> None:
        """Only the active primary accepts a relay."""
        known = self.known
        if known.has_effect(fx.Useful) and not (known.is_primary and known.is_active):
            self.fail(f"accepted a relay from replica {sender}, although it is not the active primary")
        if not known.effects:
            self.fail(f"neither accepted nor rejected a relay from replica {sender}")

    @when(Moment.EFFECT, fx.Accepted, fx.AcceptedAgain)
    def _note_turn_around(self, record: fx.Accepted | fx.AcceptedAgain) -> None:
        known = self.known
        if self._relayed_ns and known.now_ns - min(self._relayed_ns.values()) >= self.request_timeout_ns // 4:
            self.may_be_slow = True
        batch = record.proposal.batch if type(record) is fx.Accepted else known.bodies.get(record.header.message.digest)
        if batch is not None and record.header.message.seq > known.executed:
            for request in batch.requests:
                self._relayed_ns.setdefault(request.message.id, known.now_ns)

    @when(Moment.EFFECT, fx.SendReply)
    def _note_answer(self, effect: fx.SendReply) -> None:
        if type(effect.reply) is Reply:
            outcome = effect.reply.outcome
            self._relayed_ns.pop((outcome.client, outcome.session, outcome.number), None)

    @when(Moment.EFFECT, fx.EnteredView)
    def _note_view(self, _: fx.EnteredView) -> None:
        self._relayed_ns.clear()
        self.may_be_slow = False
