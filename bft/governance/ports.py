"""Everything that governance asks of the members' keys and of the replicated state.  Both ports are pure."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

from bft.bounds import Bounds
from bft.errors import ApplicationError
from bft.governance.policy import Policy
from bft.governance.releases import Releases
from bft.governance.versions import UpgradeCommand, Versions
from bft.protocol.messages import ClientKey, Digest
from bft.rules.versions import Rules
from bft.state.system_records import SystemRecords


class CertifiedClient(NamedTuple):
    """The content of a client's certificate."""

    name: str  # with the member's prefix
    authority: bytes  # the key of the CA that issued the certificate
    serial: int  # names the certificate in that CA's revocation lists
    is_administrator: bool = False


class RevokedCertificates(NamedTuple):
    """The content of a CA's list of revoked certificates."""

    authority: bytes  # the CA's key
    number: int  # positive; a newer list has a higher number
    serials: frozenset[int]


class MemberKeys(Protocol):
    """The members of one epoch, and the verdict on everything that their keys signed."""

    @property
    def threshold(self) -> int:
        """So many members approve an admin command."""
        ...

    @property
    def member_count(self) -> int: ...

    @property
    def replicas(self) -> tuple[tuple[bytes, ...], int]:
        """The keys of the replicas, and how many of them are a quorum."""
        ...

    def admit(self, certificate: bytes, *, client: ClientKey, time_ns: int) -> CertifiedClient | None:
        """None when the certificate does not admit the client's key at ``time_ns``."""
        ...

    def has_authority(self, authority: bytes) -> bool:
        """Whether the CA with this key is a member's."""
        ...

    def revoked(self, encoded: bytes, member: str) -> RevokedCertificates | None:
        """None when ``encoded`` is no list that a CA of the member signed."""
        ...

    def is_approval(self, member: str, digest: Digest, signature: bytes) -> bool:
        """Whether the member's administrator signed the digest of a proposal or of a rejection, in this epoch."""
        ...

    def change_error(self, command: bytes, proposer: str) -> ApplicationError | None:
        """The refusal if ``command`` is not a change of the members that the member can propose."""
        ...

    def offered_keys(self, command: bytes) -> tuple[str, Sequence[bytes]]:
        """The member on the card of a valid change of the members, and the card's keys; none without a card."""
        ...

    def next_replicas(self, command: bytes) -> tuple[tuple[bytes, ...], int]:
        """The keys of the replicas after a valid change of the members, and how many of them are a quorum."""
        ...


class GovernedState(Protocol):
    """The parts of the replicated state that admin commands change."""

    @property
    def records(self) -> SystemRecords: ...

    @property
    def versions(self) -> Versions:
        """The versions of execution in force."""
        ...

    @property
    def rules(self) -> Rules:
        """The rules of those versions."""
        ...

    @property
    def next_offset(self) -> int:
        """Of the next operation or event."""
        ...

    @property
    def policy(self) -> Policy: ...

    def set_policy(self, policy: Policy) -> None:
        """Enforce the policy from the next operation on."""
        ...

    @property
    def settings(self) -> Mapping[str, int]:
        """The values in force that admin commands have set."""
        ...

    @property
    def limit_bounds(self) -> Mapping[str, Bounds]:
        """The service's limits that admin commands may set."""
        ...

    def change_settings(self, change: Mapping[str, int]) -> None:
        """Use these values after this batch."""
        ...

    @property
    def approved_code(self) -> str:
        """The digest of the release in force; "" if neither the founding nor an upgrade has named one."""
        ...

    @property
    def releases(self) -> Releases: ...

    @property
    def is_upgrade_pending(self) -> bool:
        """Whether this batch already has an upgrade."""
        ...

    def upgrade(self, command: UpgradeCommand) -> None:
        """Execute by the next versions after this batch.  Raises ApplicationError if the batch has an upgrade."""
        ...
