"""The audit trail, which lists every admin command that changed something, with its time and issuer.

The trail is part of the replicated state.  Audit records are numbered and each contains the hash of the previous one,
so the newest vouches for all the others, and a modified record or a gap in the middle is always detected.  The format
is described in docs/reference/files.md.

The trail has no limit, because no member can make it grow quickly: every record takes the approval of the threshold,
except that of a revocation, whose rate `revocations` limits for each CA.
"""

from itertools import islice
from typing import Final, NamedTuple

from bft.protocol.messagepack import pack_strict
from bft.protocol.rules.limits import AUDIT_ANSWER_BYTES_MAX, AUDIT_TRAIL_BYTES_MAX
from bft.protocol.rules.versions import Rules
from bft.state.store import SystemRecords
from bft.state.system_records import SystemRecord
from bft_crypto.digests import sha256

BY_REPLICAS: Final = "the replicas"  # the issuer of the upgrade that puts a release in force; no member has this name


class Restore(NamedTuple):
    """The content of the audit record that marks the start of a restored cluster, showing where its state came from."""

    cluster: str
    fingerprint: str  # identifies that cluster's cluster.toml, which verifies its receipts
    seq: int  # the last batch that the state has
    time_ns: int  # the time of that batch


class AuditTrail:
    """The audit records of one state, which are read from it on demand.  They only change while a batch executes."""

    def __init__(self, records: SystemRecords) -> None:
        self._records: Final = records

    def add(
        self, kind: int, change: bytes, *, by: str, approved_by: tuple[str, ...] = (), time_ns: int, rules: Rules
    ) -> int:
        """Record that an admin command changed something, and return the record's size.

        ``change`` is the command, or the part of it that describes the change.  ``by`` is the member that proposed it,
        or the client that submitted a revocation list, and ``approved_by`` lists the other members that approved it.
        ``time_ns`` is the wall clock of the batch's primary.
        """
        last, newest = self._newest()
        before = sha256(newest) if last else bytes(32)
        record = pack_strict([last + 1, before, time_ns, by, " ".join(approved_by).encode(), kind, change])
        self._records.put(SystemRecord.AUDIT_TRAIL, record, _suffix(last + 1))
        if not rules.keeps_audit_trail:
            self._evict()
        return len(record)

    def after(self, number: int, *, time_ns: int) -> bytes:
        """Answer a query for the audit records after ``number``.

        The answer contains the time, the newest number, and as many records as fit, oldest first.
        """
        last, _ = self._newest()
        first = min(number, last) + 1  # a client may send any number
        records: list[bytes] = []
        budget = AUDIT_ANSWER_BYTES_MAX
        for _, record in self._records.items(SystemRecord.AUDIT_TRAIL, start=_suffix(first)):
            budget -= len(record)
            if budget < 0 and records:
                break
            records.append(record)
        return pack_strict([time_ns, last, *records])

    def _newest(self) -> tuple[int, bytes]:
        """Return the number and the content of the newest record.  The number is 0 if there is none."""
        suffix, record = next(self._records.items(SystemRecord.AUDIT_TRAIL, reverse=True), (b"", b""))
        return int.from_bytes(suffix), record

    def _evict(self) -> None:
        """Delete the oldest records until the trail is within its limit, but never the newest."""
        count, size = self._records.usage(SystemRecord.AUDIT_TRAIL)
        size -= count * len(SystemRecord.AUDIT_TRAIL.tree_key(_suffix(0)))
        for suffix, record in islice(self._records.items(SystemRecord.AUDIT_TRAIL), count - 1):
            if size <= AUDIT_TRAIL_BYTES_MAX:
                return
            self._records.put(SystemRecord.AUDIT_TRAIL, None, suffix)
            size -= len(record)


def _suffix(number: int) -> bytes:
    return number.to_bytes(8, "big")
