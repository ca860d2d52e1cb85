"""The executor's `MemberKeys` with real cryptography, verifying certificates, revocation lists, approvals and cards."""

from contextlib import suppress

from bft.common.config import ClusterConfig
from bft.common.proofs.changes import MemberChange, is_approval
from bft.errors import ApplicationError, InvalidMessage
from bft.governance.ports import CertifiedClient, RevokedCertificates
from bft.protocol.messages import ClientKey, Digest
from bft.protocol.quorum import Quorums
from bft.protocol.rules.refusals import RefusalKind
from bft_crypto.certificates import InvalidCertificate, Role, verify_certificate
from bft_crypto.cutoffs import Validity
from bft_crypto.revocation import verify_revocations


class CertifiedMemberKeys:
    """Implements `bft.governance.ports.MemberKeys`, and depends only on the members of one epoch."""

    def __init__(self, cluster: ClusterConfig) -> None:
        self._cluster = cluster
        self._authorities = {authority.public_raw: authority for authority in cluster.authorities}
        self.threshold = cluster.threshold
        self.member_count = len(cluster.members)
        self.replicas = cluster.replica_keys, Quorums.of(len(cluster.replicas)).quorum

    def admit(self, certificate: bytes, *, client: ClientKey, time_ns: int) -> CertifiedClient | None:
        try:
            found = verify_certificate(certificate, self._cluster.authorities, at_time_ns=time_ns)
        except InvalidCertificate:
            return None
        subject = found.subject_identity
        if subject.role not in (Role.CLIENT, Role.ADMIN) or found.public_key.raw != client:
            return None
        validity = Validity.of(found.not_before, found.not_after)
        return CertifiedClient(subject.name, found.authority, found.serial, subject.role is Role.ADMIN, validity)

    def has_authority(self, authority: bytes) -> bool:
        return authority in self._authorities

    def revoked(self, encoded: bytes, member: str) -> RevokedCertificates | None:
        for authority in self._authorities.values():
            if authority.member == member:
                with suppress(InvalidCertificate):
                    found = verify_revocations(encoded, authority)
                    return RevokedCertificates(authority.public_raw, found.number, found.serials)
        return None

    def is_approval(self, member: str, digest: Digest, signature: bytes) -> bool:
        return is_approval(self._cluster, member, digest, signature)

    def change_error(self, command: bytes, proposer: str) -> ApplicationError | None:
        try:
            change = MemberChange.decode(command)
            change.apply(self._cluster)
            change.validate_proposer(proposer, self._cluster)
            change.validate_keys(self._cluster)
        except InvalidMessage as error:
            refusal = error.args[0]
            return refusal if isinstance(refusal, ApplicationError) else RefusalKind.CHANGE_MALFORMED.error()
        return None

    def offered_keys(self, command: bytes) -> tuple[str, list[bytes]]:
        card = MemberChange.decode(command).card
        return ("", []) if card is None else (card.member.name, card.keys)

    def offered_list(self, command: bytes, encoded: bytes) -> RevokedCertificates | None:
        card = MemberChange.decode(command).card
        for authority in () if card is None else card.member.authorities:
            if not self.has_authority(authority.public_raw):
                with suppress(InvalidCertificate):
                    found = verify_revocations(encoded, authority)
                    return RevokedCertificates(authority.public_raw, found.number, found.serials)
        return None

    def next_replicas(self, command: bytes) -> tuple[tuple[bytes, ...], int]:
        keys = tuple([entry.public_key for entry in MemberChange.decode(command).replicas_after(self._cluster)])
        return keys, Quorums.of(len(keys)).quorum
