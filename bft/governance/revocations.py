"""The CA's latest list of revoked certificates, in the replicated state.

Every change happens while a batch executes, so all correct replicas have the same list, under the Merkle root.
"""

from __future__ import annotations

from bft.governance.ports import Admission, RevokedCertificates
from bft.invariants import invariant
from bft.state.system_records import SystemRecord, SystemRecords

_NONE = RevokedCertificates(0, frozenset())


class Revocations:
    """The latest list that was executed: a higher number than the previous list, and all earlier serial numbers."""

    def __init__(self) -> None:
        self._latest = _NONE
        self.encoded = b""  # as signed by the CA; empty: there is no list yet

    @property
    def serials(self) -> frozenset[int]:
        """The same object until another list replaces the present list."""
        return self._latest.serials

    def replace(self, encoded: bytes, listed: RevokedCertificates, records: SystemRecords) -> bool:
        """Execute a list that the CA signed; True if the list is newer than the present list, and replaces that list.

        The number alone does not tell, because an old copy of the CA's directory may have signed more lists since.
        """
        if listed.number <= self._latest.number or not listed.serials >= self._latest.serials:
            return False
        self._latest, self.encoded = listed, encoded
        records.put(SystemRecord.REVOCATIONS, encoded)
        return True

    def load(self, records: SystemRecords, admission: Admission) -> None:
        """Load the list from the replicated state, which a quorum certified."""
        self.encoded = records.get(SystemRecord.REVOCATIONS) or b""
        listed = admission.revoked(self.encoded) if self.encoded else _NONE
        invariant(listed is not None, "the state holds a list of revoked certificates that the CA did not sign")
        self._latest = listed or _NONE
