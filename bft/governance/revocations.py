"""The latest list of revoked certificates of each CA, in the replicated state.

Every change happens while a batch executes, so all correct replicas have the same lists, under the Merkle root.  The
list of a CA that left stays on record, because a restored cluster may be founded with that CA again.
"""

from __future__ import annotations

from collections.abc import Mapping

from bft.governance.ports import MemberKeys, RevokedCertificates
from bft.messagepack import pack_strict, unpack
from bft.state.system_records import SystemRecord, SystemRecords


class Revocations:
    """Of each CA the latest list: with a higher number than the previous list, and all earlier serial numbers."""

    def __init__(self, member_keys: MemberKeys, records: SystemRecords) -> None:
        self._member_keys = member_keys
        self._records = records
        self.lists: Mapping[bytes, RevokedCertificates] = {}  # by the CA's key; the same object until a list changes
        self.encoded: dict[bytes, bytes] = {}  # likewise, as signed

    def is_revoked(self, authority: bytes, serial: int) -> bool:
        """Whether the issuer revoked the certificate.  No other CA can."""
        return authority in self.lists and serial in self.lists[authority].serials

    def replace(self, member: str, encoded: bytes, listed: RevokedCertificates) -> frozenset[int]:
        """Take over a list that the member's CA signed, if newer; return the serial numbers that are new.

        The number alone does not tell, because an old copy of the CA's directory may have signed more lists since.
        """
        latest = self.lists.get(listed.authority, RevokedCertificates(listed.authority, 0, frozenset()))
        if listed.number <= latest.number or not listed.serials >= latest.serials:
            return frozenset()
        self.lists = {**self.lists, listed.authority: listed}
        self.encoded[listed.authority] = encoded
        self._records.put(SystemRecord.REVOCATIONS, pack_strict([member, encoded]), listed.authority)
        return listed.serials - latest.serials

    def load(self) -> None:
        """Load the lists of the present CAs from the replicated state."""
        lists = {}
        self.encoded = {}
        for authority, record in self._records.items(SystemRecord.REVOCATIONS):
            member, encoded = unpack(record)
            listed = self._member_keys.revoked(encoded, member)
            if listed is not None:
                lists[authority] = listed
                self.encoded[authority] = encoded
        self.lists = lists
