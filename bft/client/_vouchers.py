"""Material for receipts: the replies to a request, kept as long as a caller holds a result of the request."""

from bft.client._errors import NoReceipt
from bft.client.protocol.collector import AcceptedOutcome
from bft.core.quorum import Quorums
from bft.proofs.epochs import Epochs
from bft.proofs.receipt import Receipt, SignedPath, make_receipt
from bft.protocol.messages import SERVICE_KINDS, Authenticated, ReplicaId, Reply, Request, RequestKind


class Vouchers:
    """The replies that agree on a request's outcome, at most one of each replica, shared by the request's results.

    Signatures are verified only when a caller asks for a receipt.  One thread may add while other threads ask.
    """

    __slots__ = ("__weakref__", "_epochs", "_outcome", "_request", "_vouched")

    def __init__(self, epochs: Epochs, request: Authenticated[Request], accepted: AcceptedOutcome) -> None:
        self._epochs = epochs
        self._request = request
        self._outcome = accepted.outcome
        # Without the outcome, because each reply holds a copy.
        self._vouched: dict[ReplicaId, SignedPath] = {
            reply.result.message.replica: (reply.result, reply.index, reply.count, reply.path)
            for reply in accepted.replies
        }

    def add(self, sender: ReplicaId, reply: Reply) -> None:
        """Add a late reply from ``sender``'s connection, in case another reply is badly signed."""
        if reply.result.message.replica == sender and reply.outcome == self._outcome:
            self._vouched[sender] = (reply.result, reply.index, reply.count, reply.path)

    def receipt(self, position: int) -> Receipt:
        """The receipt of one operation of the bundle.  Raises NoReceipt."""
        if self._request.message.kind not in (*SERVICE_KINDS, RequestKind.AUDIT):
            raise NoReceipt("only operations of the service and the audit trail have receipts")
        vouched = tuple(self._vouched.values())
        receipt = make_receipt(self._epochs, self._request, self._outcome, position=position, vouched=vouched)
        if receipt is None:
            weak = Quorums.of(self._epochs.current.parameters.n).weak
            raise NoReceipt(
                f"fewer than {weak} of the {len(vouched)} replies that agree on the result are well signed; "
                "the result is right: ask for the receipt again when more replicas have answered"
            )
        return receipt
