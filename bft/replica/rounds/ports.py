"""The interfaces that the rounds need from their environment: clocks, connections and a disk.

Both `bft.replica` and `bft.sim` implement them.
"""

import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from bft.common.codec import Begin, Examine, FrameMessage
from bft.common.net.clock import Clock
from bft.common.net.remote import Remote
from bft.consensus.effects import Effect, Record
from bft.consensus.events import Event
from bft.consensus.scheduling.disk_guard import DiskUse
from bft.execution.kept_journal import JournalFiles
from bft.governance.pending_commands import PendingCommand
from bft.protocol.messages import (
    Authenticated,
    CheckpointCertificate,
    ClientKey,
    Commit,
    Digest,
    NewView,
    PeerMessage,
    Prepare,
    ReplicaId,
    Request,
    Seq,
    ViewChange,
)
from bft.state.snapshot import Snapshot


class Transport(Protocol):
    """An open connection that reads only on request, so that the reader knows which party to charge."""

    @property
    def remote(self) -> Remote: ...

    @property
    def host(self) -> str:
        """The host that this end dialled, or the IP address from which the other end dialled.  Only for reports."""
        ...

    @property
    def dialled(self) -> ReplicaId | None:
        """The replica that this end dialled, or None if the other end dialled."""
        ...

    @property
    def wire_version(self) -> int:
        """The newest wire version that both ends support.

        It is fixed for the life of the connection, but a later connection may use a lower one.
        """
        ...

    @property
    def is_readable(self) -> bool:
        """Whether `read` may find any input.  The handler is notified when this becomes true."""
        ...

    @property
    def unfinished_bytes(self) -> int:
        """The total length of the frame that is currently arriving, or 0 between frames."""
        ...

    @property
    def unsent_bytes(self) -> int:
        """The number of bytes passed to `send` that the operating system has not accepted yet.

        The handler is notified if they are sent after `flush` has returned.
        """
        ...

    def read(self) -> list[tuple[int, bytes]]:
        """Decrypt one piece of bounded size, and return the type and body of each frame that it completes."""
        ...

    def send(self, frame: bytes) -> None:
        """Queue a frame for the next `flush`.  A frame that requires a newer `wire_version` is dropped."""
        ...

    def flush(self) -> None: ...

    def close(self, reason: str = "") -> None:
        """Close the connection immediately.  Queued frames are only sent if the system accepts them right away."""
        ...


class Opener(Protocol):
    """Decodes frames and verifies their signatures, raising an exception if a frame is invalid.

    See `bft.authenticator.Authenticator`.
    """

    def open_peer(self, sender: ReplicaId, frame_type: int, body: bytes) -> PeerMessage: ...

    def open_vote(
        self, sender: ReplicaId, frame_type: int, body: bytes, is_redundant: Callable[[Prepare | Commit], bool]
    ) -> PeerMessage | None: ...

    def open_short_new_view(
        self, body: bytes, held: Mapping[Digest, Authenticated[ViewChange]]
    ) -> Authenticated[NewView] | None: ...

    def open_request(self, client_key: ClientKey, body: bytes) -> Authenticated[Request]: ...

    def open_question(self, frame_type: int, body: bytes) -> Any: ...


class Disk(Protocol):
    """Storage for the WAL and the saved state.  A disk failure stops the replica, and no further callbacks are made."""

    @property
    def wal_bytes(self) -> int:
        """The number of bytes written to the WAL so far."""
        ...

    @property
    def unsaved_bytes(self) -> int:
        """An estimate of the disk space needed for the blocks that are still in memory."""
        ...

    def measure(self, *, unstored_bytes: int) -> DiskUse | None:
        """Measure the disk's space, given that another `unstored_bytes` remain to be saved.

        Returns None if the replica never saves its state.
        """
        ...

    def append(self, records: Sequence[Record], number: int, *, is_idle: bool) -> None:
        """Append records to the WAL, and call `Outgoing.on_synced(number)` once they and all earlier ones are durable.

        If `is_idle` is true, the replica has nothing else to do, so the call may block on the disk.
        """
        ...

    def truncate(self, seq: Seq, *, saved: Seq) -> None:
        """Allow the WAL to drop the records covered by checkpoint `seq`, once all records so far are durable.

        `saved` is the checkpoint whose state is on disk.  It is lower than `seq` only at a lagging replica.
        """
        ...

    def save(self, certificate: CheckpointCertificate, name: bytes) -> None:
        """Make the snapshot with this name the saved state.  This takes effect with the next `commit`."""
        ...

    def commit(self) -> None:
        """Make all writes to the state durable, and then call `Saves.on_committed` or `Saves.on_disk_full`."""
        ...


class Process(Protocol):
    """The services that the surrounding process provides to the rounds."""

    @property
    def member(self) -> str:
        """The member that runs the replica."""
        ...

    def wake(self) -> None:
        """Schedule a call to `Rounds.run` as soon as possible."""
        ...

    def on_step(self, event: Event | None, effects: list[Effect]) -> None:
        """Observe the effects of an event that the core has consumed.  `event` is None if the core has settled."""
        ...

    def on_replied(self, seq: Seq) -> None:
        """Note that the replies for all batches up to `seq` have been sent."""
        ...

    def status(self, *, needs_root: bool) -> Any:
        """Return the status as a JSON-serialisable value.  It contains the state's root if that is needed or cheap."""
        ...

    def examine(self, question: Examine, name: str, member: str) -> Any:
        """Answer EXAMINE for the administrator `name` of `member`, with a JSON-serialisable value."""
        ...

    def say_ready(self, proposal: PendingCommand) -> Authenticated[Request] | None:
        """Sign a READY if the proposal's roll call still needs one and this replica could begin that epoch."""
        ...

    @property
    def key(self) -> bytes:
        """The replica's public key."""
        ...

    def sign_statement(self, subject: bytes) -> Authenticated[Request]:
        """Sign a READY that makes a statement about a release.  See `bft.governance.releases`."""
        ...

    def ask_newcomers(self, proposal: PendingCommand) -> None:
        """Ask the new replicas that have not answered the roll call, and pass their answers to `Readiness.submit`."""
        ...

    def begin(self, order: Begin) -> Any:
        """Handle an order for a first start, and return the answer as a JSON-serialisable value."""
        ...

    def defragment(self) -> None:
        """Schedule a defragmentation, which returns the unused space in the state's files to the file system."""
        ...

    def prove(self, stable: CheckpointCertificate, state: Snapshot, key: bytes) -> bytes:
        """Build and encode a `StateProof` for `key`."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class JournalPorts:
    """The storage for a replica's journal, and the keys and functions for signing it."""

    files: JournalFiles
    bytes_max: int
    on_dropped: Callable[[Seq, Seq, str], None]  # the last batch dropped, the last batch archived, the cause
    origin: str
    keys: Sequence[bytes]  # the replicas' public keys
    sign: Callable[[bytes], bytes]
    verify: Callable[[bytes, bytes, bytes], bool]  # key, text, signature


@dataclass(frozen=True, slots=True, kw_only=True)
class Ports:
    """Everything that one replica's rounds need from their environment."""

    process: Process
    clock: Clock
    disk: Disk
    journal: JournalPorts
    opener: Opener
    encode: Callable[[FrameMessage], bytes]
    client_files_max: int = sys.maxsize  # how many open files the process can spare for connections of clients
