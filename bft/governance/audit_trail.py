"""The audit trail, in the replicated state: each admin command that changed something, with time and issuer.

Records are numbered, and each record has the hash of the previous record.  So the newest record vouches for all earlier
records: a changed record, or a gap in the middle, is always detected.  docs/reference/files.md has the format.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import NamedTuple

from bft.messagepack import pack_strict, unpack
from bft.rules.limits import AUDIT_ANSWER_BYTES_MAX, AUDIT_TRAIL_BYTES_MAX
from bft.state.system_records import SystemRecord, SystemRecords
from bft_crypto.digests import sha256


class Restore(NamedTuple):
    """The change in the line with which a restored cluster begins: where the state came from."""

    cluster: str
    fingerprint: str  # of that cluster's cluster.toml, which verifies its receipts
    seq: int  # of the last batch that the state has
    time_ns: int  # of that batch


class AuditTrail:
    """The latest records; the newest record is never evicted.  Every change happens while a batch executes."""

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
    ) -> None:
        """Record that an admin command changed something.

        ``change``: the command, or the part of the command that describes the change.  ``by``: the member that
        proposed, or the client that brought a list.  ``approved_by``: the other members that approved.
        ``time_ns``: by the wall clock of the batch's primary.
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

    def after(self, number: int, *, time_ns: int) -> bytes:
        """Answer a query for the records after ``number``: the time, the newest number, the records.

        As many records as fit, oldest first.
        """
        records: list[bytes] = []
        budget = AUDIT_ANSWER_BYTES_MAX
        known = max(0, min(number, self._last) - self._last + len(self._records))  # a client may name any number
        for record in islice(self._records, known, None):
            budget -= len(record)
            if budget < 0 and records:
                break
            records.append(record)
        return pack_strict([time_ns, self._last, *records])

    def load(self, records: SystemRecords) -> None:
        """Load the records from the replicated state."""
        self._records = deque(record for _, record in records.items(SystemRecord.AUDIT_TRAIL))
        self._last = unpack(self._records[-1])[0] if self._records else 0
        self._bytes = sum(map(len, self._records))


def _suffix(number: int) -> bytes:
    return number.to_bytes(8, "big")
