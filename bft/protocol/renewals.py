"""Recognises lease renewals, which overtake the other calls of their own client and tenant in every queue.

Only the order of concurrent calls depends on this, so it does no harm if another service has an operation that looks
the same.
"""

from typing import Final

from bft.protocol.messages import URGENT_NO_OP, Request, RequestKind

_PREFIX: Final = b"\x92\x0a"  # see `bft.kv.encode_lease_keep_alive`
RENEWAL_OPERATION_BYTES_MAX: Final = len(_PREFIX) + 9  # with a 64-bit id


def is_renewal(operation: bytes) -> bool:
    """Return whether an operation renews a lease of the key-value store."""
    return len(operation) <= RENEWAL_OPERATION_BYTES_MAX and operation.startswith(_PREFIX)


def is_urgent(request: Request) -> bool:
    """Return whether a request does nothing but renew leases, or is the no-op that overtakes as they do."""
    if request.kind is RequestKind.APPLICATION:
        return all(map(is_renewal, request.operations))
    return (request.kind, request.operations) == URGENT_NO_OP
