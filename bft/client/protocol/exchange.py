"""An outstanding request, from the first transmission to the outcome."""

import math
from typing import TYPE_CHECKING

from msgspec import Struct, field

from bft.client._retry import Backoff
from bft.client.protocol.bundler import PendingCall, cost_of
from bft.client.protocol.collector import ReplyCollector
from bft.client.protocol.congestion import Load
from bft.protocol.cost import declared
from bft.protocol.messages import URGENT_NO_OP, Authenticated, ReplicaId, Request, RequestKind, Seq
from bft.protocol.renewals import is_renewal
from bft.protocol.rules.prices import SMALL

if TYPE_CHECKING:
    from bft.client.protocol.vouchers import Vouchers


class Exchange(Struct, eq=False):
    """A signed request, the calls that it contains, and the answers received so far.

    The client retransmits the request until it has an outcome or the session ends, even if all of its calls are
    cancelled, because the replicas need every request number in a session.
    """

    request: Authenticated[Request]
    frame: bytes
    calls: list[PendingCall]  # in the order of the request's operations
    collector: ReplyCollector
    backoff: Backoff
    after: Seq = 0  # a batch that was already ordered when the request was signed
    after_own: Seq = 0  # the batch of the client's latest result at that time
    checks_session: bool = False  # a no-op whose `calls` were sent earlier, and whose results were discarded
    in_place_of: Exchange | None = None  # an earlier request with the same number, which may execute instead
    withdrawn_for: str = ""  # why f+1 replicas refused that request
    attempts: int = 0
    sent_at: float = 0.0  # time of the first transmission
    to_all: bool = False  # whether the first transmission went to all replicas
    resend_at: float = math.inf
    # The replicas that refused the latest transmission, and why.
    refused_by: dict[ReplicaId, str] = field(default_factory=dict)
    refusal: str = ""  # why f+1 replicas, and so at least one correct replica, had no capacity
    was_interrupted: bool = False  # by a new view or epoch, or by losing the connection to the primary
    load: Load = field(default_factory=Load)  # the ordinary calls in flight, up to this request
    latency_before: float = 0.0  # of the latest outcome before the first transmission
    # Derived from the fields above.
    cost: int = 0  # of the calls
    is_renewal: bool = False
    number: int = 0
    earliest_deadline: float = math.inf

    def __post_init__(self) -> None:
        self.cost = cost_of(self.calls)
        self.is_renewal = bool(self.calls) and is_renewal(self.calls[0].operation)
        self.number = self.request.message.number
        self.earliest_deadline = min((call.deadline for call in self.calls), default=math.inf)

    @property
    def vouchers(self) -> Vouchers | None:
        """The vouchers of the request's only call, if the caller wants a receipt."""
        return self.calls[0].vouchers if self.calls else None

    @property
    def measures_path(self) -> bool:
        """Whether this is the no-op that overtakes the primary's queue, or has replaced it."""
        message = (self.in_place_of or self).request.message
        return (message.kind, message.operations) == URGENT_NO_OP

    @property
    def is_small(self) -> bool:
        """Whether the backups would relay the request immediately, and measure how long the primary takes."""
        return declared(self.request) <= SMALL

    @property
    def is_read_only(self) -> bool:
        """Whether all calls are queries."""
        return all(call.kind is RequestKind.QUERY for call in self.calls)

    def sign_again(self, request: Authenticated[Request], frame: bytes, collector: ReplyCollector) -> None:
        """Replace the request with a copy signed for a new epoch, to be sent to each new replica as it connects."""
        self.request = request
        self.frame = frame
        self.collector = collector
        self.refused_by = {}
        self.refusal = ""
        self.was_interrupted = True
        self.attempts += 1  # so that the request goes to all replicas

    def expired(self, now: float) -> list[PendingCall]:
        """Return the calls whose deadline has passed. The request itself stays outstanding."""
        if now < self.earliest_deadline:
            return []
        waiting = [call for call in self.calls if not call.waiter.done()]
        late = [call for call in waiting if call.deadline <= now]
        self.earliest_deadline = min((call.deadline for call in waiting if call.deadline > now), default=math.inf)
        return late
