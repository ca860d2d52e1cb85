"""The interface through which the components of a client reach the replicas."""

from typing import Protocol

from bft.protocol.messages import ReplicaId


class ReplicaConnections(Protocol):
    """A client's connections to all replicas."""

    def send(self, replica: ReplicaId, frame: bytes) -> None:
        """Send soon.  A missing or full connection loses the frame, so the sender must be able to repeat the frame."""
        ...

    def is_up(self, replica: ReplicaId) -> bool: ...

    def wire_version(self, replica: ReplicaId) -> int | None:
        """The newest wire version whose frames `send` delivers to this replica; None while there is no connection."""
        ...

    def is_answering(self, replica: ReplicaId) -> bool:
        """Whether a frame from this replica is just arriving."""
        ...

    def describe_errors(self) -> str:
        """The disconnected replicas and the reasons, in one line; empty if all replicas are connected."""
        ...
