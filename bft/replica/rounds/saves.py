"""Deciding which state to save, when a save is durable so that the WAL may be truncated, and when to measure space."""

from collections.abc import Callable
from typing import Final

from bft.consensus.events import DiskMeasured, Event, SnapshotSaved
from bft.consensus.scheduling.disk_guard import DiskUse, room_of
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.messages import GENESIS, CheckpointCertificate, DiskRoom, Seq
from bft.protocol.parameters import MS, SECOND
from bft.replica.rounds.journal import JournalKeeper
from bft.replica.rounds.ports import Ports
from bft.state.snapshot import Snapshot

LAG_BYTES_MAX: Final = 64 << 20  # how much the WAL may grow while a stable checkpoint is not yet durable
RETRY_NS: Final = 2 * SECOND  # after this time a full disk may have free space
_FETCHED_EVERY_NS: Final = SECOND  # a crash loses the blocks that a state transfer received in this time
_MEASURED_EVERY_NS: Final = 500 * MS  # to notice what other programs write
_MEASURED_EVERY_BYTES: Final = 256 << 10  # of the replica's own writes


class Saves:
    """Saves checkpoints to disk.  Only certified states are saved, so a replica can recover from whichever it finds."""

    def __init__(
        self, state: ReplicatedState, journal: JournalKeeper, ports: Ports, post: Callable[[Event], None]
    ) -> None:
        self._state = state
        self._journal = journal
        self._disk = ports.disk
        self._clock = ports.clock
        self._wake = ports.process.wake
        self._post = post
        self.durable: Seq = 0  # the checkpoint that the next start would find; 0: none
        self._stable: CheckpointCertificate = GENESIS  # the latest known
        self._wanted: set[Seq] = set()  # above the stable checkpoint: at most a window's checkpoints
        self._written: Seq | None = None  # the latest checkpoint passed to the disk, until it is durable
        self._wal_bytes = 0  # the WAL's size when the oldest checkpoint that is not durable was passed to the disk
        self._commit: tuple[Seq | None, int] | None = None  # `_written` and the WAL's size when the commit began
        self._is_disk_full = False
        self._next_ns = 0  # monotonic: the earliest commit for fetched blocks, or on a full disk
        self._measured = 0, 0  # when the next measurement is due (monotonic), and the bytes written before the last
        self._executed: Seq = 0  # the last batch whose writes were counted
        self._room = DiskRoom.AMPLE  # as last reported to the core

    def on_recovered(self, certificate: CheckpointCertificate) -> None:
        """Record the checkpoint that was found on disk at startup."""
        self.durable = certificate.seq
        self._stable = certificate
        self._measure(0)  # before the replay writes to the journal
        state = self._certified_state()
        if state is not None:
            self._journal.on_certified(state)

    @property
    def lags(self) -> bool:
        """Whether the replica has to wait for a save, so that the WAL stays bounded.

        On a full disk the replica does not wait, because only further requests can free space.
        """
        is_saving = self._written is not None and not self._is_disk_full
        return is_saving and self._disk.wal_bytes - self._wal_bytes > LAG_BYTES_MAX

    def measure_if_due(self, now_ns: int, last_executed: Seq) -> DiskMeasured | None:
        """Measure the disk if enough time has passed or enough was written.

        Returns an event for the core if the amount of room has changed, otherwise None.
        """
        if now_ns < self._measured[0] and last_executed == self._executed:
            return None
        self._executed = last_executed
        disk = self._disk
        unstored_bytes = self._state.unstored_bytes
        written = disk.wal_bytes + disk.unsaved_bytes + unstored_bytes
        if now_ns < self._measured[0] and abs(written - self._measured[1]) < _MEASURED_EVERY_BYTES:
            return None
        self._measured = now_ns + _MEASURED_EVERY_NS, written
        use = self._measure(unstored_bytes)
        if use is None or room_of(use) is self._room:
            return None
        self._room = room_of(use)
        return DiskMeasured(use)

    def _measure(self, unstored_bytes: int) -> DiskUse | None:
        use = self._disk.measure(unstored_bytes=unstored_bytes)
        if use is not None:
            self._journal.kept.on_measured(use)
        return use

    def want(self, seq: Seq) -> None:
        """Request that checkpoint `seq` be saved once it is stable, unless a later checkpoint overtakes it."""
        self._wanted.add(seq)
        self._save_if_stable()

    def on_stable(self, certificate: CheckpointCertificate) -> None:
        if certificate.seq > self._stable.seq:
            self._stable = certificate
            self._save_if_stable()

    def _save_if_stable(self) -> None:
        stable = self._stable
        is_wanted = stable.seq in self._wanted
        self._wanted = {seq for seq in self._wanted if seq > stable.seq}
        state = self._certified_state() if is_wanted else None
        if state is not None:
            self._journal.on_certified(state)  # first, because no replay repeats the batches before a saved state
            self._disk.save(stable, self._state.checkpoints.save(stable.seq))
            if self._written is None:
                self._wal_bytes = self._disk.wal_bytes
            self._written = stable.seq

    def _certified_state(self) -> Snapshot | None:
        state = self._state.checkpoints.snapshot_at(self._stable.seq)
        return state if state is not None and state.root == self._stable.root else None

    def commit_if_due(self, now_ns: int) -> int | None:
        """Start a commit if one is due.  Call this at the end of a round.

        Returns the monotonic time at which a postponed commit will be due, otherwise None.
        """
        if self._commit is not None or (self._written is None and not self._state.fetch.is_syncing):
            return None
        if now_ns < self._next_ns and (self._written is None or self._is_disk_full):
            return self._next_ns
        self._commit = (self._written, self._disk.wal_bytes)
        self._next_ns = now_ns + _FETCHED_EVERY_NS
        self._disk.commit()
        return None

    def on_committed(self) -> None:
        """Handle a commit that has become durable.  It covers only the checkpoint written before the commit began."""
        seq, wal_bytes = self._commit or (None, 0)
        self._commit = None
        self._is_disk_full = False
        if seq is not None:
            self.durable = seq
            self._wal_bytes = wal_bytes
            if self._written == seq:
                self._written = None
            self._post(SnapshotSaved(seq))
        self._wake()

    def on_disk_full(self, *, exceeds_quota: bool = False) -> None:
        """Handle a commit that failed because the disk is full.  Its writes are retried with the next commit."""
        if exceeds_quota and self._journal.kept.shares_disk:
            self._journal.kept.on_quota_exceeded()
        self._commit = None
        self._is_disk_full = True
        self._next_ns = self._clock.monotonic_ns() + RETRY_NS
        self._wake()
