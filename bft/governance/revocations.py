"""The part of the replicated state that holds each CA's latest list of revoked certificates.

The lists only change while a batch executes, so they are the same on all correct replicas, under the Merkle root.  The
list of a CA that has left is kept, because a restored cluster may be founded with that CA again.

A list that only grows adds little to the audit trail before it is full, but one that is compacted again and again could
fill the replicas' disks.  So a CA owes the bytes of its audit records, and cannot compact while it owes too many.
"""

from collections.abc import Iterable, Mapping

from bft.governance.ports import CertifiedClient, MemberKeys, RevokedCertificates
from bft.protocol.messagepack import pack_strict, unpack
from bft.protocol.messages import ClientKey
from bft.protocol.parameters import SECOND
from bft.protocol.rules.limits import REVOCATION_AUDIT_BYTE_NS, REVOCATION_AUDIT_DEBT_BYTES_MAX
from bft.protocol.rules.refusals import RefusalKind
from bft.protocol.rules.versions import Rules
from bft.state.store import SystemRecords
from bft.state.system_records import SystemRecord
from bft_crypto.cutoffs import Holder, compaction_mark, is_compaction_mark


class Revocations:
    """The latest revocation list of each CA."""

    def __init__(self, member_keys: MemberKeys, records: SystemRecords) -> None:
        self._member_keys = member_keys
        self._records = records
        self.lists: Mapping[bytes, RevokedCertificates] = {}  # by the CA's key; the same object until a list changes
        self.encoded: dict[bytes, bytes] = {}  # the same lists in their signed form
        self._paid_at_ns: dict[bytes, int] = {}  # when each CA's debt ends, on the agreed clock

    def is_revoked(self, authority: bytes, serial: int) -> bool:
        """Return whether the certificate's issuer lists its serial number.  No other CA can revoke it."""
        return authority in self.lists and serial in self.lists[authority].serials

    def is_cut_off(self, client: ClientKey, certified: CertifiedClient, *, time_ns: int, rules: Rules) -> bool:
        """Return whether a cutoff of the certificate's issuer revokes it."""
        listed = self.lists.get(certified.authority)
        if listed is None:
            return False
        holder = Holder(certified.name, client, certified.is_administrator)
        if rules.bans_holders and listed.cutoffs.ban(holder, certified.validity):
            return True
        return listed.cutoffs.revoke(holder, certified.validity, time_ns=time_ns)

    def latest(self, authority: bytes) -> RevokedCertificates:
        """Return the CA's latest list, or an empty one."""
        return self.lists.get(authority, RevokedCertificates(authority, 0, frozenset()))

    def is_compaction(self, listed: RevokedCertificates) -> bool:
        """Return whether the CA made this list by compacting exactly the latest one, and so overlooked no entry."""
        return compaction_mark(self.encoded.get(listed.authority, b"")) in listed.serials

    def require_small_debt(self, authority: bytes, *, clock_ns: int) -> None:
        """Raise ApplicationError if the CA has to wait before it may compact its list."""
        owed_ns = self._paid_at_ns.get(authority, 0) - clock_ns
        wait_ns = owed_ns - REVOCATION_AUDIT_DEBT_BYTES_MAX * REVOCATION_AUDIT_BYTE_NS
        if wait_ns > 0:
            raise RefusalKind.COMPACTION_TOO_SOON.error(seconds=wait_ns // SECOND + 1)

    def add_debt(self, member: str, authority: bytes, size: int, *, clock_ns: int) -> None:
        """Charge the CA for an audit record of `size` bytes."""
        start_ns = max(clock_ns, self._paid_at_ns.get(authority, 0))
        self._paid_at_ns[authority] = start_ns + size * REVOCATION_AUDIT_BYTE_NS
        self._store(member, authority)

    def inherit(self, member: str, encoded: bytes) -> RevokedCertificates | None:
        """Accept a list that a new cluster's founders supply, and return it if it is valid and has new entries.

        Any later compaction is accepted, because the founders do not have the lists that led to it.
        """
        listed = self._member_keys.revoked(encoded, member)
        if listed is None:
            return None
        is_compaction = any(map(is_compaction_mark, listed.serials - self.latest(listed.authority).serials))
        return listed if self.replace(member, encoded, listed, may_shrink=is_compaction) else None

    def inherit_all(self, lists: Iterable[tuple[str, bytes]]) -> None:
        """Call `inherit` for each pair of a member and a list."""
        for member, encoded in lists:
            self.inherit(member, encoded)

    def joining_record(self, change: bytes, encoded: bytes) -> tuple[bytes, bytes]:
        """Return the key and the record of a CA that joins with this list.  Raises ApplicationError.

        The state has no earlier list of that CA, because the keys of a member that has left are retired.
        """
        member, _ = self._member_keys.offered_keys(change)
        listed = self._member_keys.offered_list(change, encoded)
        if listed is None:
            raise RefusalKind.REVOCATIONS_NOT_SIGNED.error(member=member)
        return listed.authority, pack_strict([member, encoded])

    def replace(
        self, member: str, encoded: bytes, listed: RevokedCertificates, *, may_shrink: bool = False
    ) -> frozenset[int]:
        """Accept a list signed by the member's CA if it is newer, and return its new entries.

        A higher number alone is not enough, because an old copy of the CA's directory may have signed more lists since.
        """
        latest = self.latest(listed.authority)
        is_complete = may_shrink or listed.serials >= latest.serials
        if listed.number <= latest.number or not is_complete:
            return frozenset()
        self.lists = {**self.lists, listed.authority: listed}
        self.encoded[listed.authority] = encoded
        self._store(member, listed.authority)
        return listed.serials - latest.serials

    def _store(self, member: str, authority: bytes) -> None:
        fields: list[str | bytes | int] = [member, self.encoded[authority]]
        if authority in self._paid_at_ns:
            fields.append(self._paid_at_ns[authority])
        self._records.put(SystemRecord.REVOCATIONS, pack_strict(fields), authority)

    def load(self) -> None:
        """Load the lists of the current CAs from the replicated state."""
        lists = {}
        self.encoded = {}
        self._paid_at_ns = {}
        for authority, record in self._records.items(SystemRecord.REVOCATIONS):
            member, encoded, *debt = unpack(record)
            if debt:
                self._paid_at_ns[authority] = debt[0]
            listed = self._member_keys.revoked(encoded, member)
            if listed is not None:
                lists[authority] = listed
                self.encoded[authority] = encoded
        self.lists = lists
