"""An outstanding request, from the first transmission to the outcome."""

import math
from dataclasses import dataclass, field

from bft.client._bundler import PendingCall
from bft.client._retry import Backoff
from bft.client._vouchers import Vouchers
from bft.client.protocol.collector import ReplyCollector
from bft.protocol.messages import Authenticated, ReplicaId, Request, Seq


@dataclass(slots=True, eq=False)
class Exchange:
    """A signed request, the calls in the request, and the answers so far.

    The client retransmits the request until there is an outcome or the session ends, even when all calls are cancelled,
    because the replicas need every number of a session.
    """

    request: Authenticated[Request]
    frame: bytes
    calls: list[PendingCall]  # in the order of the request's operations
    collector: ReplyCollector
    backoff: Backoff
    after: Seq = 0  # a batch that had its place before the request was signed
    in_place_of: "Exchange | None" = None  # an earlier request with the same number, which may execute instead
    withdrawn_for: str = ""  # why f+1 replicas refused that request
    attempts: int = 0
    sent_at: float = 0.0  # the first time
    to_all: bool = False  # whether the first transmission went to all replicas
    resend_at: float = math.inf
    # The replicas that refused the latest transmission, and why.
    refused_by: dict[ReplicaId, str] = field(default_factory=dict)
    refusal: str = ""  # why f+1 replicas, and so at least one correct replica, had no capacity
    number: int = field(init=False)
    earliest_deadline: float = field(init=False)

    def __post_init__(self) -> None:
        self.number = self.request.message.number
        self.earliest_deadline = min((call.deadline for call in self.calls), default=math.inf)

    @property
    def vouchers(self) -> Vouchers | None:
        """Of the request's only call, if the caller wants a receipt."""
        return self.calls[0].vouchers if self.calls else None

    def sign_again(self, request: Authenticated[Request], frame: bytes, collector: ReplyCollector) -> None:
        """Take the same request, signed for another epoch; each new replica gets the request once connected."""
        self.request = request
        self.frame = frame
        self.collector = collector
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
