"""Everything that governance asks of the CA's signatures and of the replicated state.  Both ports are pure."""

from typing import NamedTuple, Protocol

from bft.governance.versions import Versions
from bft.protocol.messages import ClientKey
from bft.state.system_records import SystemRecords


class CertifiedClient(NamedTuple):
    """The content of a client's certificate."""

    name: str  # which the CA vouches for
    serial: int  # by which the CA revokes it
    is_administrator: bool = False


class RevokedCertificates(NamedTuple):
    """The content of a list of revoked certificates."""

    number: int  # positive; a newer list has a higher one
    serials: frozenset[int]


class Admission(Protocol):
    """Judges what the cluster's CA signed; a pure function of its arguments and the CA."""

    def admit(self, certificate: bytes, *, client: ClientKey, time_ns: int) -> CertifiedClient | None:
        """None when the certificate does not admit this key at this time."""
        ...

    def revoked(self, encoded: bytes) -> RevokedCertificates | None:
        """None when this is no list that the CA signed."""
        ...

    def changes_replica(self, command: bytes, *, time_ns: int) -> bool:
        """Whether the CA orders at this time a change to a replica, after which the others go on."""
        ...

    def appointed(self, command: bytes, *, time_ns: int) -> bytes | None:
        """The administrators who decide in the CA's place, as it orders at this time; None when it does not."""
        ...


class GovernedState(Protocol):
    """The parts of the replicated state that admin commands change."""

    @property
    def records(self) -> SystemRecords: ...

    @property
    def versions(self) -> Versions:
        """The versions of execution in force."""
        ...

    def may_change_rights(self, client_name: str, *, is_administrator: bool) -> bool:
        """Whether the client may change access control now."""
        ...

    def change_rights(self, command: bytes, *, client_name: str, is_administrator: bool) -> bytes:
        """Apply an admin command about access control, and return the encoded result."""
        ...

    def upgrade(self, command: bytes, *, client_name: str, is_administrator: bool) -> bytes:
        """Apply an admin command to switch to the next versions of execution, and return the encoded result."""
        ...
