"""The audit trail, which lists every admin command that changed something, with its time and issuer.

The trail is part of the replicated state.  Audit records are numbered and each contains the hash of the previous one,
so the newest vouches for all the others, and a modified record or a gap in the middle is always detected.  The format
is described in docs/reference/files.md.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Final, NamedTuple

from bft.execution.state.store import SystemRecords
from bft.execution.state.system_records import SystemRecord
from bft.protocol.messagepack import pack_strict, unpack
from bft.protocol.rules.limits import AUDIT_ANSWER_BYTES_MAX, AUDIT_TRAIL_BYTES_MAX
from bft_crypto.digests import sha256

BY_REPLICAS: Final = "the replicas"  # the issuer of the upgrade that puts a release in force; no member has this name


class Restore(NamedTuple):
    """The content of the audit record that marks the start of a restored cluster, showing where its state came from."""

    cluster: str
    fingerprint: str  # identifies that cluster's cluster.toml, which verifies its receipts
    seq: int  # the last batch that the state has
    time_ns: int  # the time of that batch


class AuditTrail:
    """The most recent audit records.  The newest is never evicted.  The trail only changes while a batch executes."""

    def __init__(self) -> None:
        self._records: deque[bytes] = deque()  # oldest first, without a gap
        self._last = 0  # number of the newest record; 0: there was none
        self._bytes = 0

    def add(
        self,
        kind: int,
        change: bytes,
        *,
        by: str,
        approved_by: tuple[str, ...] = (),
        time_ns: int,
        records: SystemRecords,
    ) -> int:
        """Record that an admin command changed something, and return the record's size.

        ``change`` is the command, or the part of it that describes the change.  ``by`` is the member that proposed it,
        or the client that submitted a revocation list, and ``approved_by`` lists the other members that approved it.
        ``time_ns`` is the wall clock of the batch's primary.
        """
        before = sha256(self._records[-1]) if self._records else bytes(32)
        self._last += 1
        record = pack_strict([self._last, before, time_ns, by, " ".join(approved_by).encode(), kind, change])
        self._records.append(record)
        self._bytes += len(record)
        records.put(SystemRecord.AUDIT_TRAIL, record, _suffix(self._last))
        while self._bytes > AUDIT_TRAIL_BYTES_MAX and len(self._records) > 1:
            records.put(SystemRecord.AUDIT_TRAIL, None, _suffix(self._last - len(self._records) + 1))
            self._bytes -= len(self._records.popleft())
        return len(record)

    def after(self, number: int, *, time_ns: int) -> bytes:
        """Answer a query for the audit records after ``number``.

        The answer contains the time, the newest number, and as many records as fit, oldest first.
        """
        records: list[bytes] = []
        budget = AUDIT_ANSWER_BYTES_MAX
        known = max(0, min(number, self._last) - self._last + len(self._records))  # a client may send any number
        for record in islice(self._records, known, None):
            budget -= len(record)
            if budget < 0 and records:
                break
            records.append(record)
        return pack_strict([time_ns, self._last, *records])

    def load(self, records: SystemRecords) -> None:
        """Load the audit records from the replicated state."""
        self._records = deque(record for _, record in records.items(SystemRecord.AUDIT_TRAIL))
        self._last = unpack(self._records[-1])[0] if self._records else 0
        self._bytes = sum(map(len, self._records))


def _suffix(number: int) -> bytes:
    return number.to_bytes(8, "big")
