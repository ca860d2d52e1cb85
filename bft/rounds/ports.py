"""What the rounds ask of their surroundings: clocks, connections and a disk.  `bft.node` and `bft.sim` provide them."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from bft.codec import Begin, Examine, FrameMessage
from bft.core.effects import Effect, Record
from bft.core.events import Event
from bft.governance.pending_commands import PendingCommand
from bft.journal.kept import JournalFiles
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
from bft.scheduling.disk_guard import DiskUse
from bft.state.snapshot import Snapshot
from bft_crypto.certificates import Subject


class Clock(Protocol):
    """The clocks of the module `time`."""

    def monotonic_ns(self) -> int: ...

    def time_ns(self) -> int: ...

    def thread_time_ns(self) -> int: ...


@dataclass(frozen=True, slots=True)
class Remote:
    """The other end of a connection, as the verified certificate describes it."""

    subject: Subject
    key: bytes
    authority: bytes  # the key of the CA
    serial: int
    replica: ReplicaId | None  # for which the members pinned the key
    not_after: int = 0  # the certificate's end in ns since 1970, only for the status


class Transport(Protocol):
    """An open connection.  It reads only when it is told to, so that the reader knows whom to charge."""

    @property
    def remote(self) -> Remote: ...

    @property
    def dialled(self) -> ReplicaId | None:
        """The replica that this end dialled; None if the other end dialled."""
        ...

    @property
    def wire_version(self) -> int:
        """The newest wire version that both ends speak.  It never changes, but the next connection's may be lower."""
        ...

    @property
    def is_readable(self) -> bool:
        """Whether `read` may find something.  The handler is told when that becomes true."""
        ...

    @property
    def unfinished_bytes(self) -> int:
        """The whole length of the frame that has begun to come in; 0 between frames."""
        ...

    @property
    def unsent_bytes(self) -> int:
        """The bytes that `send` took and the system has not.  The handler is told when they leave after `flush`."""
        ...

    def read(self) -> list[tuple[int, bytes]]:
        """Decrypt one piece of bounded size; returns type and body of the frames that are complete now."""
        ...

    def send(self, frame: bytes) -> None:
        """Queue a frame for `flush`.  A frame of a newer version than `wire_version` is dropped."""
        ...

    def flush(self) -> None: ...

    def close(self, reason: str = "") -> None:
        """Close at once.  Only the frames that the system takes now are still sent."""
        ...


class Opener(Protocol):
    """Decodes frames and verifies their signatures: see `bft.codec.auth.Authenticator`.  Raises for a bad frame."""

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
    """The WAL and the saved state.  A failure of the disk ends the replica, and nothing is reported any more."""

    @property
    def wal_bytes(self) -> int:
        """The bytes that the WAL has written so far."""
        ...

    @property
    def unsaved_bytes(self) -> int:
        """About the space that the blocks in memory will take."""
        ...

    def measure(self, *, unstored_bytes: int) -> DiskUse | None:
        """The space on the disk, if so many further bytes are to be saved; None if nothing is ever saved."""
        ...

    def append(self, records: Sequence[Record], number: int, *, is_idle: bool) -> None:
        """Write to the WAL, and call `Outgoing.on_synced(number)` when these and all earlier records are durable.

        `is_idle`: the replica has nothing else to do, so the call may wait for the disk.
        """
        ...

    def truncate(self, seq: Seq) -> None:
        """Once the records so far are durable, the WAL may drop those that the state of checkpoint `seq` covers."""
        ...

    def save(self, certificate: CheckpointCertificate, name: bytes) -> None:
        """Make the snapshot with this name the saved state, from the next `commit` on."""
        ...

    def commit(self) -> None:
        """Make the state's writes so far durable; then call `Saves.on_committed`, or `Saves.on_disk_full`."""
        ...


class Process(Protocol):
    """The process around the rounds."""

    @property
    def member(self) -> str:
        """The member that runs the replica."""
        ...

    def wake(self) -> None:
        """Call `Rounds.run` soon."""
        ...

    def on_step(self, event: Event | None, effects: list[Effect]) -> None:
        """The core has consumed an event, or has settled (None)."""
        ...

    def on_replied(self, seq: Seq) -> None:
        """The replies to the batches up to `seq` have left."""
        ...

    def status(self) -> Any:
        """The status for administrators, fit for JSON."""
        ...

    def examine(self, question: Examine, name: str, member: str) -> Any:
        """The answer for the administrator `name` of `member`, fit for JSON."""
        ...

    def say_ready(self, proposal: PendingCommand) -> Authenticated[Request] | None:
        """The replica's READY, if the proposal's roll call lacks it and the replica could begin that epoch."""
        ...

    @property
    def key(self) -> bytes:
        """The replica's public key."""
        ...

    def sign_statement(self, subject: bytes) -> Authenticated[Request]:
        """The replica's READY about a release: see `bft.governance.releases`."""
        ...

    def ask_newcomers(self, proposal: PendingCommand) -> None:
        """Ask the new replicas that the roll call lacks, and pass their statements to `Readiness.submit`."""
        ...

    def begin(self, order: Begin) -> Any:
        """Handle the order of a first start, and return the answer, fit for JSON."""
        ...

    def defragment(self) -> None:
        """Give the gaps in the state's files back to the file system, soon."""
        ...

    def prove(self, stable: CheckpointCertificate, state: Snapshot, key: bytes) -> bytes:
        """An encoded `StateProof`."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class JournalPorts:
    """Where a replica keeps its journal, and how the replicas sign it."""

    files: JournalFiles
    bytes_max: int
    origin: str
    keys: Sequence[bytes]  # of the replicas
    sign: Callable[[bytes], bytes]
    verify: Callable[[bytes, bytes, bytes], bool]  # key, text, signature


@dataclass(frozen=True, slots=True, kw_only=True)
class Ports:
    """All surroundings of one replica."""

    process: Process
    clock: Clock
    disk: Disk
    journal: JournalPorts
    opener: Opener
    encode: Callable[[FrameMessage], bytes]
