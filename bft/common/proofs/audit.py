"""The auditor's view of the audit trail: its lines, and the proof that they are correct and complete.

The replicas answer a query for the audit trail like any other request, so the answer has a receipt. Because each line
contains the hash of the previous line, the receipt for the latest answer also vouches for the lines of all earlier
answers, even those from an earlier epoch.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Final, NamedTuple, Self

from bft.common.codec.wire import blob, digest, natural, text
from bft.common.config import ClusterConfig
from bft.common.proofs.envelope import FILE_BYTES_MAX, flat_items
from bft.common.proofs.epochs import Epochs, keys_of
from bft.common.proofs.receipt import Receipt, Verified
from bft.errors import InvalidMessage, VerificationFailed
from bft.governance.pending_commands import CommandKind
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.messages import ReplicaId, RequestKind
from bft_crypto.digests import sha256

_RECORDS_MAX: Final = 1 << 16


class AuditLine(NamedTuple):
    """A line of the audit trail, describing an admin command that changed something."""

    number: int  # consecutive, starting at 1
    before: bytes  # SHA-256 of the previous line's `record`
    time_ns: int  # since 1970, on the primary's wall clock
    by: str  # the member that proposed the command, or the client that submitted a revocation list
    approved_by: tuple[str, ...]  # the other members
    kind: CommandKind
    change: bytes  # the command, or the part of it that describes the change
    record: bytes  # all fields, encoded as the replicas store them

    @classmethod
    def decode(cls, record: bytes) -> Self:
        """Decode a stored line. Raises InvalidMessage."""
        number, before, time_ns, by, approved_by, kind, change = flat_items(record, "record", at_least=7, at_most=7)
        try:
            approved = blob(approved_by, "names", FILE_BYTES_MAX).decode("ascii").split()
            known = CommandKind(natural(kind, "kind"))
        except ValueError as error:
            raise InvalidMessage("an audit record is malformed, or was written by a later version") from error
        return cls(
            number=natural(number, "number"),
            before=digest(before, "hash"),
            time_ns=natural(time_ns, "time"),
            by=text(by, "name", 64),
            approved_by=tuple(approved),
            kind=known,
            change=blob(change, "change", FILE_BYTES_MAX),
            record=record,
        )


class AuditAnswer(NamedTuple):
    """The replicas' answer to a query for the lines that follow a given line."""

    time_ns: int
    last: int  # number of the newest line at the time of the query
    lines: tuple[AuditLine, ...]  # ascending; truncated if there are many

    @classmethod
    def decode(cls, value: bytes) -> Self:
        """Decode an answer. Raises InvalidMessage if it is malformed or its lines do not form a chain."""
        time_ns, last, *records = flat_items(value, "answer", at_least=2, at_most=_RECORDS_MAX)
        lines = tuple([AuditLine.decode(blob(record, "record", FILE_BYTES_MAX)) for record in records])
        for earlier, later in pairwise(lines):
            if not follows(later, earlier):
                raise InvalidMessage(f"line {later.number} does not follow line {earlier.number}")
        return cls(natural(time_ns, "time"), natural(last, "number"), lines)


class Gap(NamedTuple):
    """A range of lines that the cluster discarded before an auditor saved them."""

    first: int
    last: int


def verified(
    receipts: Sequence[Receipt], cluster: ClusterConfig | Epochs
) -> tuple[list[AuditLine | Gap], int, set[ReplicaId]]:
    """Verify `receipts`, which must be in order, and return their lines, proven to be correct and complete.

    Also returns the time (in ns since 1970) up to which the last receipt proves the lines complete, and the retired
    signers on which the proof depends. An earlier receipt is accepted if the last receipt vouches for its lines.
    Otherwise it is verified against the epochs that the last receipt proves. Raises VerificationFailed.
    """
    _, epochs = keys_of("a receipt", receipts[-1].provenance, cluster)
    found: list[AuditLine | Gap] = []
    later: tuple[Receipt, AuditLine] | None = None  # the next receipt and that receipt's first line
    retired: set[ReplicaId] = set()
    until_ns = _claimed(receipts[-1]).time_ns
    for receipt in reversed(receipts):
        answer = _claimed(receipt)
        last = last_line(receipt)
        if later is None or not follows(later[1], last):
            retired.update(receipt.verify(epochs, kind=RequestKind.AUDIT).retired)
            if later is not None:
                query = later[0].verify(epochs, kind=RequestKind.AUDIT)
                retired.update(query.retired)
                found.append(_gap(last, query, later[1]))
        found += reversed(answer.lines)
        later = receipt, answer.lines[0]
    return found[::-1], until_ns, retired


def last_line(receipt: Receipt) -> AuditLine:
    """Return the last line in a receipt, without verifying it. Raises VerificationFailed if there is none."""
    if lines := _claimed(receipt).lines:
        return lines[-1]
    raise VerificationFailed("the receipt contains no line of the audit trail")


def follows(later: AuditLine, earlier: AuditLine) -> bool:
    """Return whether `later` directly follows `earlier` and contains its hash."""
    return later.number == earlier.number + 1 and later.before == sha256(earlier.record)


def _gap(earlier: AuditLine, query: Verified, first: AuditLine) -> Gap:
    """Return the gap between two receipts. Raises VerificationFailed if the cluster still had those lines."""
    after = int.from_bytes(query.operation)
    if earlier.number != after or first.number <= after + 1:
        raise VerificationFailed(
            f"lines after line {earlier.number} are missing or were modified: the next line is {first.number}"
        )
    return Gap(after + 1, first.number - 1)


def _claimed(receipt: Receipt) -> AuditAnswer:
    """Return the answer that a receipt contains, without verifying it."""
    try:
        result = decode_result(receipt.results[0])
        if isinstance(result, Ok):
            return AuditAnswer.decode(result.value)
    except (ValueError, InvalidMessage) as error:
        raise VerificationFailed(f"the receipt is not about the audit trail: {error}") from error
    raise VerificationFailed(f"the receipt is not about the audit trail: the replicas answered {result.code}")
