"""A replica's disk: an append-only WAL with a durable prefix, and the snapshots."""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass

from bft.core.effects import (
    Accepted,
    Amnesia,
    Asked,
    CheckpointTaken,
    Committed,
    EnteredView,
    Fetched,
    LeftView,
    Prepared,
    Proven,
    Record,
    SigningResumed,
    Stable,
    Stopped,
)
from bft.protocol.messages import CheckpointCertificate, PeerMessage, Seq
from bft.protocol.parameters import ORIGIN, Beginning
from bft.state.blocks import MemoryBlockStore


@dataclass(frozen=True, slots=True)
class SavedState:
    """A snapshot's name, and all blocks that the replica had when the snapshot was taken."""

    name: bytes
    blocks: MemoryBlockStore


@dataclass(frozen=True, slots=True)
class DiskCopy:
    """The contents of a disk at some time."""

    records: tuple[Record, ...]
    snapshots: dict[Seq, SavedState]
    lost: bool


class Disk:
    """Records [0, synced) survive a crash, and so does a random prefix of the later records (a torn tail).

    A snapshot is durable when `save_snapshot` is called; the caller delays that call.
    """

    def __init__(self, begins: Beginning = ORIGIN, snapshots: Mapping[Seq, SavedState] | None = None) -> None:
        """`begins`: the epoch; `snapshots`: of earlier epochs, or of the epoch's beginning."""
        self._begins = begins
        self.appended = 0  # records ever appended
        self.synced = 0  # how many of the appended records are durable
        self._durable: list[Record] = []
        self._tail: list[Record] = []  # the records [synced, appended)
        self._snapshots: dict[Seq, SavedState] = dict(snapshots or {})
        self._lost = False

    def append(self, record: Record) -> None:
        self.appended += 1
        self._tail.append(record)

    def sync(self, upto: int) -> list[Record]:
        """Make the records before number `upto` durable; returns the newly durable records."""
        count = max(0, upto - self.synced)
        records, self._tail = self._tail[:count], self._tail[count:]
        self.synced += len(records)
        self._durable += records
        return records

    def may_lose(self, vote: PeerMessage) -> bool:
        """Whether the message is a PRE-PREPARE or PREPARE whose record is not durable."""
        return any(isinstance(record, Accepted) and vote in (record.proposal, record.prepare) for record in self._tail)

    def save_snapshot(self, seq: Seq, state: SavedState) -> None:
        self._snapshots[seq] = state

    def crash(self, chance: random.Random) -> list[Record]:
        """Lose the records that are not durable, except for a random prefix; returns the prefix."""
        survivors = self.sync(self.synced + chance.randint(0, len(self._tail)))
        self._tail = []
        self.appended = self.synced
        return survivors

    def truncate(self, seq: Seq) -> None:
        """Drop the records that the snapshot at `seq` and its certificate cover; keep views and evidence."""
        self._durable = [record for record in self._durable if _outlives(record, seq)]
        self._snapshots = {saved: state for saved, state in self._snapshots.items() if saved >= seq}

    @property
    def snapshots(self) -> Mapping[Seq, SavedState]:
        """The saved snapshots, by checkpoint."""
        return self._snapshots

    # --- faults of the disk itself

    @property
    def amnesiac(self) -> bool:
        """Whether a start finds neither WAL nor marker, so that the replica knows of the loss."""
        return self._lost and not any(isinstance(record, Amnesia | SigningResumed) for record in self._durable)

    def lose(self) -> None:
        """Everything is gone; to be called while the process is down."""
        self._durable, self._snapshots, self._lost = [], {}, True

    def copy(self) -> DiskCopy:
        """A copy of the durable contents, like a backup or a virtual machine's snapshot."""
        return DiskCopy(tuple(self._durable), dict(self._snapshots), self._lost)

    def roll_back(self, copy: DiskCopy) -> list[Record]:
        """Put an older copy in place, while the process is down; the records that were lost by that."""
        kept = {id(record) for record in copy.records}
        lost = [record for record in self._durable if id(record) not in kept]
        self._durable, self._snapshots, self._lost = list(copy.records), dict(copy.snapshots), copy.lost
        return lost

    def recover(self) -> tuple[list[Record], CheckpointCertificate, SavedState | None]:
        """The durable records, and the newest snapshot that a durable certificate proves (None: the empty state)."""
        best = CheckpointCertificate((), self._begins if self._begins.seq in self._snapshots else ORIGIN)
        for record in self._durable:
            if isinstance(record, Stable) and best.seq < record.certificate.seq in self._snapshots:
                best = record.certificate
        return list(self._durable), best, self._snapshots.get(best.seq)


def _outlives(record: Record, seq: Seq) -> bool:
    match record:
        case Accepted():
            return record.proposal.header.message.seq > seq
        case Prepared():
            return record.certificate.seq > seq
        case Committed():
            return record.commits[0].message.seq > seq
        case Fetched():
            return record.certified.seq > seq
        case CheckpointTaken():
            return record.checkpoint.message.seq > seq
        case Stable():
            return record.certificate.seq >= seq
        case LeftView() | EnteredView() | Proven() | Asked() | Amnesia() | SigningResumed() | Stopped():
            return True
