"""How much memory a decoded message takes at most, in bytes.

Limits on memory count these figures and not the bytes on the wire: a request holds its payload and a copy of each
operation, and an operation of two bytes takes fifty.  The figures hold for CPython with 64 bits, and are the same at
every replica, because they decide which results stay cached.
"""

from __future__ import annotations

from typing import Final

from bft.protocol.messages import Authenticated, Batch, Outcome, Request, Statement, ViewChange
from bft.protocol.parameters import Parameters
from bft.rules.limits import ITEM_FOOTPRINT_BYTES, MESSAGE_FOOTPRINT_BYTES

STATEMENT_BYTES: Final = 640  # of a signed vote, with its copy in the payload of an enclosing statement
PAYLOAD_FACTOR_MAX: Final = 2 + ITEM_FOOTPRINT_BYTES // 2  # for a byte on the wire, reached with empty operations


def of_request(request: Authenticated[Request]) -> int:
    """The footprint of a request."""
    return MESSAGE_FOOTPRINT_BYTES + 2 * len(request.payload) + ITEM_FOOTPRINT_BYTES * len(request.message.operations)


def of_batch(batch: Batch) -> int:
    """The footprint of a batch with its requests and evidence."""
    size = MESSAGE_FOOTPRINT_BYTES + sum(map(of_request, batch.requests))
    for proof in batch.evidence:
        size += _of_statement(proof.first.message) + _of_statement(proof.second.message)
    return size


def of_outcome(outcome: Outcome) -> int:
    """The footprint of an outcome."""
    return MESSAGE_FOOTPRINT_BYTES + outcome.result_bytes + ITEM_FOOTPRINT_BYTES * len(outcome.results)


def _of_statement(statement: Statement) -> int:
    """Each PREPARE may carry a header with another signature."""
    if not isinstance(statement, ViewChange):
        return 2 * STATEMENT_BYTES
    prepared = sum([1 + 2 * len(certificate.prepares) for certificate in statement.prepared])
    return STATEMENT_BYTES * (1 + len(statement.stable.checkpoints) + prepared)


# --- the largest


def of_requests_max(count: int, payload_bytes: int, operations: int) -> int:
    """Of so many requests with so many bytes and operations together.  An operation has two bytes on the wire."""
    return (
        MESSAGE_FOOTPRINT_BYTES * count + 2 * payload_bytes + ITEM_FOOTPRINT_BYTES * min(operations, payload_bytes // 2)
    )


def of_request_max(limits: Parameters) -> int:
    """Of any well-formed request."""
    return of_requests_max(1, limits.request_bytes_max, limits.operations_max)


def of_view_change_max(limits: Parameters) -> int:
    """Of any valid VIEW-CHANGE."""
    return STATEMENT_BYTES * (1 + limits.n + limits.window * (2 * limits.n - 1))


def of_batch_max(limits: Parameters) -> int:
    """Of any well-formed batch."""
    count = limits.batch_requests_max
    payload_bytes = max(limits.batch_bytes_max, limits.request_bytes_max)
    requests = of_requests_max(count, payload_bytes, count * limits.operations_max)
    return MESSAGE_FOOTPRINT_BYTES + requests + 2 * of_view_change_max(limits)
