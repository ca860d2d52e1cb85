"""The interfaces through which the components of a client reach the replicas and its key."""

from typing import Protocol

from bft.protocol.messages import Authenticated, ReplicaId, Request


class Signer(Protocol):
    """Signs a client's requests."""

    def sign(self, message: Request) -> Authenticated[Request]: ...


class ReplicaConnections(Protocol):
    """A client's connections to all replicas."""

    def send(self, replica: ReplicaId, frame: bytes) -> None:
        """Queue a frame for sending. It is dropped if the connection is down or full, so be prepared to resend it."""
        ...

    def is_up(self, replica: ReplicaId) -> bool: ...

    def wire_version(self, replica: ReplicaId) -> int | None:
        """Return the newest wire version that `send` can deliver to this replica, or None if it is not connected."""
        ...

    def is_answering(self, replica: ReplicaId) -> bool:
        """Return whether a frame from this replica is currently arriving."""
        ...

    def describe_errors(self) -> str:
        """Describe the disconnected replicas and their errors in one line, which is empty if all are connected."""
        ...
