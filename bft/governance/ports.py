"""The interfaces through which governance uses the members' keys and the replicated state.  Neither performs I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple, Protocol

from bft.errors import ApplicationError
from bft.governance.policy import Policy
from bft.governance.releases import Releases
from bft.governance.versions import UpgradeCommand, Versions
from bft.protocol.messages import ClientKey, Digest
from bft.protocol.rules.bounds import Bounds
from bft.protocol.rules.versions import Rules
from bft.state.store import SystemRecords
from bft_crypto.cutoffs import UNKNOWN, Cutoffs, Validity


class CertifiedClient(NamedTuple):
    """The content of a client's certificate."""

    name: str  # with the member's prefix
    authority: bytes  # the key of the CA that issued the certificate
    serial: int  # identifies the certificate in that CA's revocation lists
    is_administrator: bool = False
    validity: Validity = UNKNOWN  # unknown for a session that was opened under version 1 or 2 of execution


@dataclass(frozen=True)
class RevokedCertificates:
    """The content of a CA's list of revoked certificates."""

    authority: bytes  # the CA's key
    number: int  # positive; a newer list has a higher number
    serials: frozenset[int]

    @cached_property
    def cutoffs(self) -> Cutoffs:
        """The entries that stand for many certificates."""
        return Cutoffs(self.serials)


class MemberKeys(Protocol):
    """The members of one epoch, with methods to verify anything signed by their keys."""

    @property
    def threshold(self) -> int:
        """The number of members that must approve an admin command."""
        ...

    @property
    def member_count(self) -> int: ...

    @property
    def replicas(self) -> tuple[tuple[bytes, ...], int]:
        """The keys of the replicas, and the size of a quorum."""
        ...

    def admit(self, certificate: bytes, *, client: ClientKey, time_ns: int) -> CertifiedClient | None:
        """Return the certified client, or None if the certificate is not valid for the client's key at ``time_ns``."""
        ...

    def has_authority(self, authority: bytes) -> bool:
        """Return whether the CA with this key belongs to a member."""
        ...

    def revoked(self, encoded: bytes, member: str) -> RevokedCertificates | None:
        """Decode a revocation list.  Return None unless it is valid and signed by one of the member's CAs."""
        ...

    def is_approval(self, member: str, digest: Digest, signature: bytes) -> bool:
        """Return whether the member's administrator signed this digest of a proposal or rejection in this epoch."""
        ...

    def change_error(self, command: bytes, proposer: str) -> ApplicationError | None:
        """Return a refusal if ``command`` is not a change of members that ``proposer`` may propose, otherwise None."""
        ...

    def offered_keys(self, command: bytes) -> tuple[str, Sequence[bytes]]:
        """Return the member and the keys on the card in a valid change of members.  No card means no keys."""
        ...

    def offered_list(self, command: bytes, encoded: bytes) -> RevokedCertificates | None:
        """Decode a revocation list.  Return None unless a CA that a valid change of members adds has signed it."""
        ...

    def next_replicas(self, command: bytes) -> tuple[tuple[bytes, ...], int]:
        """Return the keys of the replicas after a valid change of members, and the size of their quorum."""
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
        """The offset of the next operation or event."""
        ...

    @property
    def policy(self) -> Policy: ...

    def set_policy(self, policy: Policy) -> None:
        """Enforce the policy from the next operation onwards."""
        ...

    @property
    def settings(self) -> Mapping[str, int]:
        """The current values of the settings that admin commands have changed."""
        ...

    @property
    def limit_bounds(self) -> Mapping[str, Bounds]:
        """The service's limits that admin commands may set."""
        ...

    def change_settings(self, change: Mapping[str, int]) -> None:
        """Change these settings with effect from the next batch."""
        ...

    @property
    def approved_code(self) -> str:
        """The digest of the release in force, or "" if none was specified at founding or in an upgrade."""
        ...

    @property
    def releases(self) -> Releases: ...

    @property
    def is_upgrade_pending(self) -> bool:
        """Whether the current batch already contains an upgrade."""
        ...

    def upgrade(self, command: UpgradeCommand) -> None:
        """Switch to new versions after this batch.  Raises ApplicationError if it already contains an upgrade."""
        ...
