"""An outstanding request, from the first transmission to the outcome."""

import math

from bft.client._bundler import PendingCall
from bft.client._retry import Backoff
from bft.client.protocol.collector import ReplyCollector
from bft.protocol.messages import Authenticated, ReplicaId, Request


class Exchange:
    """A signed request, the calls in the request, and the answers so far.

    The client retransmits the request until there is an outcome or the session ends, even when all calls are cancelled,
    because the replicas need every number of a session.
    """

    __slots__ = (
        "attempts",
        "backoff",
        "calls",
        "collector",
        "earliest_deadline",
        "frame",
        "in_place_of",
        "number",
        "refusal",
        "refused_by",
        "request",
        "resend_at",
        "sent_at",
        "to_all",
    )

    def __init__(
        self,
        request: Authenticated[Request],
        frame: bytes,
        calls: list[PendingCall],
        collector: ReplyCollector,
        backoff: Backoff,
    ) -> None:
        self.request = request
        self.number = request.message.number
        self.frame = frame
        self.calls = calls  # in the order of the request's operations
        self.collector = collector
        self.backoff = backoff
        self.in_place_of: Exchange | None = None  # an earlier request with the same number, which may execute instead
        self.attempts = 0
        self.sent_at = 0.0  # the first time
        self.to_all = False  # whether the first transmission went to all replicas
        self.resend_at = math.inf
        self.refused_by: dict[ReplicaId, str] = {}  # replicas that refused the latest transmission, and why
        self.refusal = ""  # why f+1 replicas, and so at least one correct replica, had no capacity
        self.earliest_deadline = min((call.deadline for call in calls), default=math.inf)

    def sign_again(self, request: Authenticated[Request], frame: bytes, collector: ReplyCollector) -> None:
        """Take the same request, signed for another epoch; each new replica gets the request once connected."""
        self.request, self.frame, self.collector = request, frame, collector
        self.refused_by = {}
        self.refusal = ""
        self.attempts += 1  # so that the request goes to all replicas

    def expired(self, now: float) -> list[PendingCall]:
        """The calls that are past the deadline. The request stays outstanding."""
        if now < self.earliest_deadline:
            return []
        waiting = [call for call in self.calls if not call.waiter.done()]
        late = [call for call in waiting if call.deadline <= now]
        self.earliest_deadline = min((call.deadline for call in waiting if call.deadline > now), default=math.inf)
        return late
