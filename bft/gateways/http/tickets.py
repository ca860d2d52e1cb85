"""Keeps the receipts of a gateway's callers apart, although the cluster knows all callers by the gateway's one name.

The response to a call has a *ticket*: a MAC of the sequence number, the operation and the result.  Only a ticket gets
the receipt afterwards.  The gateway remembers nothing, so a ticket holds at every gateway with the same key.
"""

import hmac
from collections.abc import Iterable
from http import HTTPStatus
from itertools import groupby
from typing import Final

from bft.codec import Limits, MessageType
from bft.gateways.http.failures import HttpFailure
from bft.proofs.envelope import statement_in
from bft.proofs.receipt import Receipt
from bft.protocol.messages import Request
from bft.rules.refusals import DENIED
from bft.service.results import encode_ok
from bft_crypto.digests import tagged

_TICKET_BYTES: Final = 16


def no_such_call() -> HttpFailure:
    """The same for a wrong ticket as for a batch without a call of the gateway."""
    return HttpFailure(HTTPStatus.FORBIDDEN, DENIED, "no call has this ticket: use the path in its header Bft-Receipt")


class Tickets:
    """Under one secret."""

    def __init__(self, secret: bytes) -> None:
        self._key = tagged(b"bft-ticket-v1", secret)

    def path(self, seq: int, operation: bytes, value: bytes) -> str:
        """Where the caller gets the receipt of a call that returned `value`."""
        return f"/receipt?seq={seq}&ticket={self._ticket(seq, operation, encode_ok(value))}"

    def choose(self, receipts: Iterable[Receipt], ticket: str, limits: Limits) -> Receipt:
        """The receipt for a ticket, unless it shows other operations, which may be other callers'.  Raises Failure."""
        is_shared = False
        for payload, of_request in groupby(receipts, key=lambda receipt: receipt.request):
            operations = statement_in(MessageType.REQUEST, payload, limits, Request).operations
            for each in of_request:
                right = self._ticket(each.seq, operations[each.position], each.results[each.position])
                if hmac.compare_digest(right.encode(), ticket.encode(errors="replace")):
                    if len(operations) == 1:
                        return each
                    is_shared = True
        if not is_shared:
            raise no_such_call()
        text = (
            "the call went out with other calls, which its receipt shows: the gateway's operator can get it with "
            "`bft receipt get --seq`; a call with ?receipt=file goes alone"
        )
        raise HttpFailure(HTTPStatus.CONFLICT, "shared_request", text)

    def _ticket(self, seq: int, operation: bytes, result: bytes) -> str:
        call = tagged(b"bft-ticket-v1", seq.to_bytes(8), operation, result)
        return hmac.digest(self._key, call, "sha256")[:_TICKET_BYTES].hex()
