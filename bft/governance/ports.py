"""Everything that governance asks of the CA's signatures and of the replicated state.  Both ports are pure."""

from typing import NamedTuple, Protocol

from bft.governance.versions import Versions
from bft.protocol.messages import ClientKey
from bft.state.system_records import SystemRecords


class CertifiedClient(NamedTuple):
    """The content of a client's certificate."""

    name: str  # certified by the CA
    serial: int  # names the certificate in the CA's revocation lists
    is_administrator: bool = False


class RevokedCertificates(NamedTuple):
    """The content of a list of revoked certificates."""

    number: int  # positive; a newer list has a higher number
    serials: frozenset[int]


class Admission(Protocol):
    """Verifies the statements that the cluster's CA signed; a pure function of the arguments and the CA."""

    def admit(self, certificate: bytes, *, client: ClientKey, time_ns: int) -> CertifiedClient | None:
        """None when the certificate does not admit the client's key at ``time_ns``."""
        ...

    def revoked(self, encoded: bytes) -> RevokedCertificates | None:
        """None when ``encoded`` is no list that the CA signed."""
        ...

    def changes_replica(self, command: bytes, *, time_ns: int) -> bool:
        """Whether ``command`` is the CA's command, valid at ``time_ns``, to change one replica and keep the rest."""
        ...

    def appointed(self, command: bytes, *, time_ns: int) -> bytes | None:
        """The administrators that the CA appoints as successors; None unless the command is valid at ``time_ns``."""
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
