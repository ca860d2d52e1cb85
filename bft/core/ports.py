"""Everything that the core asks of its surroundings synchronously; the rest is an event or an effect.

Each port is deterministic and does no I/O that the protocol could observe.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple, Protocol, TypeVar

from bft.governance.versions import Versions
from bft.protocol.messages import Authenticated, ClientKey, Digest, Seq, SignedMessage

S = TypeVar("S", bound=SignedMessage)


class Signer(Protocol):
    """Signs this replica's own statements (Ed25519 is deterministic, so this is a pure function)."""

    def sign(self, message: S) -> Authenticated[S]:
        """The statement, encoded canonically and signed."""
        ...


class Admitted(NamedTuple):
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

    def admit(self, certificate: bytes, *, client: ClientKey, time_ns: int) -> Admitted | None:
        """None when the certificate does not admit this key at this time."""
        ...

    def revoked(self, encoded: bytes) -> RevokedCertificates | None:
        """None when this is no list that the CA signed."""
        ...

    def changes_replica(self, order: bytes, *, time_ns: int) -> bool:
        """Whether the CA orders at this time a change to a replica, after which the others go on."""
        ...

    def appointed(self, order: bytes, *, time_ns: int) -> bytes | None:
        """The administrators who decide in the CA's place, as it orders at this time; None when it does not."""
        ...


class Application(Protocol):
    """The replicated state: the service's records and the framework's own, under one Merkle root."""

    def apply_all(
        self, operations: Sequence[bytes], *, client: ClientKey, client_name: str, seq: Seq, time_ns: int, room: int
    ) -> tuple[list[bytes], int]:
        """Execute in order until the results, or the work for them, fill ``room`` bytes.

        The encoded results, and the work, in bytes of results; functions of the state and the operations.
        Never raises for anything an operation does.
        """
        ...

    def change_rights(self, order: bytes, *, client_name: str, is_administrator: bool) -> bytes:
        """Execute an order about who may do what, and return the encoded result."""
        ...

    def upgrade(self, order: bytes, *, client_name: str, is_administrator: bool) -> bytes:
        """Execute an order to switch to the next versions of execution, and return the encoded result."""
        ...

    def knows(self, order: bytes) -> bool:
        """Whether this code could go on after an order to upgrade."""
        ...

    def finish_batch(self) -> None:
        """After each batch.  Raises UnknownVersion if this code does not know by which rules to go on."""
        ...

    @property
    def versions(self) -> Versions:
        """The versions of execution in force."""
        ...

    def may_change_rights(self, client_name: str, *, is_administrator: bool) -> bool:
        """Whether orders about who may do what are taken from this client now."""
        ...

    @property
    def due_ns(self) -> int | None:
        """When time alone changes the state, on the agreed clock; None: it does not."""
        ...

    def pass_time(self, *, seq: Seq, time_ns: int) -> None:
        """Execute a batch without requests."""
        ...

    def put_system(self, key: bytes, value: bytes | None) -> None:
        """Write (None: delete) a framework record; part of the hashed state."""
        ...

    def get_system(self, key: bytes) -> bytes | None: ...

    def range_system(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Framework records whose key starts with ``prefix``, in key order."""
        ...

    def checkpoint(self, seq: Seq) -> Digest:
        """Fold all changes into the tree, keep that tree for ``seq``, return its root."""
        ...

    def hash_cold(self, *, at_least: int) -> None:
        """Fold the changed keys into the tree that have not changed again since the last call, if they are so many."""
        ...

    def root(self) -> Digest:
        """Root of the state now; depends on its content alone, not on when it is asked for."""
        ...

    def release_below(self, seq: Seq, *, keep: frozenset[Seq]) -> None:
        """Let go of the checkpoints below ``seq``, but for those in ``keep``."""
        ...

    def read_nodes(self, seq: Seq, paths: Sequence[bytes], bytes_max: int) -> list[tuple[bytes, bytes]] | None:
        """Nodes of the tree of checkpoint ``seq``; None when it is not held."""
        ...

    def begin_sync(self, seq: Seq, root: Digest) -> None:
        """Collect the state with this root, reusing what equals our own or was collected for an earlier root."""
        ...

    def begin_repair(self, seq: Seq, root: Digest) -> Digest:
        """As ``begin_sync``, but our own state is damaged: reuse only what hashes to what is wanted; its true root."""
        ...

    def differences(self, limit: int) -> list[tuple[bytes, Digest | None, Digest | None]]:
        """After a repair: the first keys that were wrong, with the hashes of the values in ours and the new state."""
        ...

    def missing_nodes(self, limit: int) -> list[bytes]:
        """Paths to ask for next, none of them handed out already (see ``requeue_nodes``)."""
        ...

    def accept_node(self, path: bytes, encoding: bytes) -> bool:
        """Take a node if its hash is the one expected at ``path``."""
        ...

    def requeue_nodes(self, paths: Sequence[bytes]) -> None:
        """These were asked for and did not come."""
        ...

    def sync_complete(self) -> bool: ...

    def finish_sync(self) -> None:
        """Adopt the collected state in place of our own."""
        ...

    def sync_progress(self) -> tuple[int, int]:
        """(nodes received, nodes known to be wanted)."""
        ...
