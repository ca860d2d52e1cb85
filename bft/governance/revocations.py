"""The part of the replicated state that holds each CA's latest list of revoked certificates.

The lists only change while a batch executes, so they are the same on all correct replicas, under the Merkle root.  The
list of a CA that has left is kept, because a restored cluster may be founded with that CA again.
"""

from __future__ import annotations

from collections.abc import Mapping

from bft.governance.ports import MemberKeys, RevokedCertificates
from bft.messagepack import pack_strict, unpack
from bft.state.system_records import SystemRecord, SystemRecords


class Revocations:
    """The latest revocation list of each CA.  A new list must have a higher number and include all earlier serials."""

    def __init__(self, member_keys: MemberKeys, records: SystemRecords) -> None:
        self._member_keys = member_keys
        self._records = records
        self.lists: Mapping[bytes, RevokedCertificates] = {}  # by the CA's key; the same object until a list changes
        self.encoded: dict[bytes, bytes] = {}  # the same lists in their signed form

    def is_revoked(self, authority: bytes, serial: int) -> bool:
        """Return whether the certificate's issuer has revoked it.  No other CA can revoke it."""
        return authority in self.lists and serial in self.lists[authority].serials

    def replace(self, member: str, encoded: bytes, listed: RevokedCertificates) -> frozenset[int]:
        """Accept a list signed by the member's CA if it is newer, and return the newly revoked serial numbers.

        A higher number alone is not enough, because an old copy of the CA's directory may have signed more lists since.
        """
        latest = self.lists.get(listed.authority, RevokedCertificates(listed.authority, 0, frozenset()))
        if listed.number <= latest.number or not listed.serials >= latest.serials:
            return frozenset()
        self.lists = {**self.lists, listed.authority: listed}
        self.encoded[listed.authority] = encoded
        self._records.put(SystemRecord.REVOCATIONS, pack_strict([member, encoded]), listed.authority)
        return listed.serials - latest.serials

    def load(self) -> None:
        """Load the lists of the current CAs from the replicated state."""
        lists = {}
        self.encoded = {}
        for authority, record in self._records.items(SystemRecord.REVOCATIONS):
            member, encoded = unpack(record)
            listed = self._member_keys.revoked(encoded, member)
            if listed is not None:
                lists[authority] = listed
                self.encoded[authority] = encoded
        self.lists = lists
