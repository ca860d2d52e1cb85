"""Accepts an outcome once f+1 replicas have reported it, or a quorum has sent matching early replies in one view."""

from collections.abc import Collection

from msgspec import Struct

from bft.core.quorum import Quorums
from bft.protocol.messages import Authenticated, EarlyReply, Outcome, ReplicaId, Reply, ReplyStatus, Request, View


class AcceptedOutcome(Struct, frozen=True):
    """An outcome that at least one correct replica reported."""

    outcome: Outcome
    replies: tuple[Reply, ...]  # matching replies from f+1 replicas, used for receipts; empty if accepted early


class ReplyCollector:
    """Collects the replies to one request, keeping at most one from each replica.

    The connection's pinned TLS key identifies the sender, so signatures are verified only for receipts.
    """

    def __init__(
        self,
        request: Authenticated[Request],
        quorums: Quorums,
        *,
        earlier: Collection[Authenticated[Request]] = (),
    ) -> None:
        """`earlier` contains the same request as signed in earlier epochs, in which it may already have executed."""
        self._request = request.message
        self.signed = {each.digest: each for each in earlier} if earlier else {}
        self.signed[request.digest] = request
        self._n = quorums.n
        self._needed = quorums.weak
        self._quorum = quorums.quorum
        self._votes: dict[ReplicaId, Reply] = {}
        self._early: dict[ReplicaId, EarlyReply] = {}

    def add(self, sender: ReplicaId, reply: Reply) -> AcceptedOutcome | None:
        """Add a reply received on ``sender``'s connection, and return the outcome once enough replicas agree.

        A replica's later reply replaces its earlier one, because a request that is ordered again after its session was
        evicted has two outcomes. Every correct replica reports both in the same order.
        """
        if not 0 <= sender < self._n or reply.result.message.replica != sender:
            return None
        outcome = reply.outcome
        if not self._answers(outcome):
            return None
        self._votes[sender] = reply
        equal = [vote for vote in self._votes.values() if vote.outcome == outcome]
        return AcceptedOutcome(outcome, tuple(equal)) if len(equal) >= self._needed else None

    def add_early(self, sender: ReplicaId, reply: EarlyReply) -> AcceptedOutcome | None:
        """Add an early reply, and return the outcome once a quorum has sent matching early replies.

        That quorum has then prepared the batch in the same view. Like COMMITs, early replies from different views are
        not counted together, and an early reply is never counted as a regular reply.
        """
        if not 0 <= sender < self._n or not self._answers(reply.outcome):
            return None
        self._early[sender] = reply
        equal = sum([other == reply for other in self._early.values()])
        return AcceptedOutcome(reply.outcome, ()) if equal >= self._quorum else None

    def _answers(self, outcome: Outcome) -> bool:
        request = self._request
        return (
            outcome.request_digest in self.signed
            and outcome.number == request.number
            and outcome.session == request.session
            and outcome.client == request.client
            and (0 < len(outcome.results) <= len(request.operations) or outcome.status is not ReplyStatus.EXECUTED)
        )


class ViewTracker:
    """Tracks the highest view reported by f+1 replicas, which f faulty replicas can neither raise nor lower."""

    def __init__(self, quorums: Quorums, first: View = 0) -> None:
        self._quorums = quorums
        self._reported: list[View] = [first] * quorums.n
        self.view = first

    @property
    def primary(self) -> ReplicaId:
        return self._quorums.primary(self.view)

    def report(self, replica: ReplicaId, view: View) -> bool:
        """Record the view that a replica reports, and return whether the tracked view changed."""
        if view <= self._reported[replica]:
            return False
        self._reported[replica] = view
        believed = self._quorums.vouched(self._reported)
        changed = believed > self.view
        self.view = max(self.view, believed)
        return changed
