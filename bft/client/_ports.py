"""The interface through which the parts of a client reach the replicas."""

from typing import Protocol

from bft.protocol.messages import ReplicaId


class Connections(Protocol):
    """The way to the replicas."""

    def send(self, replica: ReplicaId, frame: bytes) -> None:
        """Send soon.  A missing or full connection loses the frame, so the sender must be able to repeat the frame."""
        ...

    def is_up(self, replica: ReplicaId) -> bool: ...

    def is_answering(self, replica: ReplicaId) -> bool:
        """Whether a frame from this replica is just arriving."""
        ...

    def trouble(self) -> str:
        """Which replicas are not connected, and why, in one line; empty if all are."""
        ...
