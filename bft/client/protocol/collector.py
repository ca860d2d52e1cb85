"""A client accepts an outcome that f+1 replicas report, or that a quorum foretells in one view."""

from collections.abc import Collection

from msgspec import Struct

from bft.core.quorum import Quorums
from bft.protocol.messages import Authenticated, EarlyReply, Outcome, ReplicaId, Reply, ReplyStatus, Request, View


class AcceptedOutcome(Struct, frozen=True):
    """An outcome that at least one correct replica reported."""

    outcome: Outcome
    replies: tuple[Reply, ...]  # equal replies of f+1 replicas, the material for receipts; none if accepted early


class ReplyCollector:
    """The replies to one request, at most one of each replica.

    The connection's pinned TLS key identifies the sender, so signatures are verified only for receipts.
    """

    def __init__(
        self,
        request: Authenticated[Request],
        quorums: Quorums,
        *,
        earlier: Collection[Authenticated[Request]] = (),
    ) -> None:
        """`earlier`: the same request as signed in earlier epochs, where the request may have executed."""
        self._request = request.message
        self.signed = {each.digest: each for each in earlier} if earlier else {}
        self.signed[request.digest] = request
        self._n = quorums.n
        self._needed = quorums.weak
        self._quorum = quorums.quorum
        self._votes: dict[ReplicaId, Reply] = {}
        self._early: dict[ReplicaId, EarlyReply] = {}

    def add(self, sender: ReplicaId, reply: Reply) -> AcceptedOutcome | None:
        """Take the reply that came on ``sender``'s connection; return the outcome once enough replicas agree.

        A replica's later reply replaces the earlier reply, because a request that is ordered again after the session
        was evicted has two outcomes.  Every correct replica reports both in the same order.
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
        """As `add`: the outcome once a quorum has sent equal early replies, and so has prepared the batch in one view.

        Early replies of different views do not add up, as COMMITs do not, and no early reply counts as a reply.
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
    """The highest view that f+1 replicas report. So f faulty replicas move the client neither forward nor back."""

    def __init__(self, quorums: Quorums, first: View = 0) -> None:
        self._quorums = quorums
        self._reported: list[View] = [first] * quorums.n
        self.view = first

    @property
    def primary(self) -> ReplicaId:
        return self._quorums.primary(self.view)

    def report(self, replica: ReplicaId, view: View) -> bool:
        """Note a replica's view; return whether the believed view changed."""
        if view <= self._reported[replica]:
            return False
        self._reported[replica] = view
        believed = sorted(self._reported, reverse=True)[self._quorums.f]
        changed = believed > self.view
        self.view = max(self.view, believed)
        return changed
