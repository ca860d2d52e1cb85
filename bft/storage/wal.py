"""The write-ahead log (WAL).  All pending entries are written together and synced once (group commit).

Commits normally happen in a writer thread.  On a fast disk, however, two thread switches cost more than a sync, so a
caller with time to spare may write inline while the writer thread is idle.  Only one thread writes at a time.

The WAL is a sequence of equally sized segments.  Each segment is filled with zeros on disk before use, so a commit only
overwrites: no file grows, and a sync has no metadata to write.  Once a saved state covers most of the oldest segments,
the entries that are still needed are copied to a base and the segments are recycled (see `wal_segments`).
"""

import asyncio
import os
import threading
import time
from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Final, Protocol

from bft.errors import StorageFailure
from bft.storage import files
from bft.storage import wal_segments as segments
from bft.storage.disk_space import is_disk_full
from bft.storage.records import WalEntry, still_needed
from bft.storage.wal_format import GroupKind, Identity, WalPosition
from bft.storage.wal_segments import Base, SegmentPool, StoredEntry, WalContent, WalSegment

SEGMENT_BYTES: Final = 4 << 20
# A seal is an empty group that shows that the preceding group reached the disk.  Without it, damage to that group would
# look like a torn write.  The WAL writes a seal after being idle for this long.  An operation takes less time than
# this, so seals cost nothing under load, even with a single caller.
SEAL_AFTER_S: Final = 0.05
CLOSED_MIN: Final = 3  # full segments; with fewer, truncation is worth the work only on a disk that is short of space
SYNC_EXPECTED_NS: Final = 1_000_000  # the estimate before the first sync
# The estimate rises by this fraction of a sync's excess time: in the writer thread, much of the time was spent waiting
# for the GIL.
_RISE: Final = 16


class Wal(Protocol):
    """A log that stores the records of a round before any message of that round is sent."""

    syncs: int  # group commits so far
    sync_ns: int  # total time of the group commits
    bytes_written: int
    failed: asyncio.Future[StorageFailure]  # completes when the WAL can no longer be written

    @property
    def waiting_ns(self) -> int:
        """How long the current write has taken so far, or 0 if there is none.  Safe to read from any thread."""
        ...

    def append(self, entries: Sequence[WalEntry], *, spare_ns: int = 0) -> asyncio.Future[None]:
        """Write the entries, and return a future that completes once they are as durable as configured.

        Futures complete in call order.  If a sync is expected to take less than `spare_ns`, the write happens in the
        calling thread and the future is already done on return.  After a StorageFailure every later call fails too,
        because the content of the disk is unknown.
        """
        ...

    def truncate(self, seq: int, *, saved: int | None = None) -> None:
        """Allow the WAL to drop the entries that `still_needed` no longer keeps at `seq`.

        The next start requires the state of checkpoint `saved` or a later one.  By default, that is `seq`.
        """
        ...

    async def close(self) -> None:
        """Write any pending entries and stop."""
        ...


class MemoryWal:
    """A WAL that stores nothing, used with `durability = "memory"`."""

    syncs = 0
    sync_ns = 0
    bytes_written = 0
    waiting_ns = 0

    def __init__(self) -> None:
        self.failed: asyncio.Future[StorageFailure] = asyncio.get_running_loop().create_future()

    def append(self, entries: Sequence[WalEntry], *, spare_ns: int = 0) -> asyncio.Future[None]:
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        done.set_result(None)
        return done

    def truncate(self, seq: int, *, saved: int | None = None) -> None:
        pass

    async def close(self) -> None:
        pass


@dataclass(slots=True)
class _Job:
    """Work for the writer thread: entries to append, a truncation, a seal, or the request to stop."""

    entries: Sequence[WalEntry] = ()
    truncated: tuple[int, int] | None = None  # up to which checkpoint, and the checkpoint of the saved state
    done: asyncio.Future[None] | None = None
    seals: bool = False  # nothing was written for a while
    stops: bool = False


class FileWal:
    """A WAL that is stored in a directory.  Create it with `open`, which also returns the existing entries."""

    def __init__(self, found: WalContent, pool: SegmentPool, identity: Identity, *, sync: bool) -> None:
        self._base = found.base
        self._closed = found.closed
        self._active = found.active
        self._files_lock = threading.Lock()  # held while changing or searching the set of WAL files
        self._pool = pool
        self._next = pool.have(found.following) if found.following else pool.prepare(found.active.number + 1)
        self._checked: object = None  # the latest `_next` that ended without a failure of the disk
        self._sealed = not found.active.groups
        self._identity = identity
        self._sync = sync
        # As of `open`: the WAL relies on a saved state at or after this checkpoint.
        self.truncated = found.base.truncated
        self.syncs = 0
        self.sync_ns = 0
        self.bytes_written = 0
        self._loop = asyncio.get_running_loop()
        self.failed: asyncio.Future[StorageFailure] = self._loop.create_future()
        self._written: asyncio.Future[None] = self._loop.create_future()  # for every append that is done on return
        self._written.set_result(None)
        self._sync_estimate_ns = SYNC_EXPECTED_NS
        self._pending_jobs = 0  # jobs that the writer thread has not finished; without any, the loop's thread may write
        self._written_ns = 0  # time of the latest append, monotonic
        self._busy_since_ns: int | None = None  # monotonic, while a thread uses the files
        self._seal_timer: asyncio.TimerHandle | None = None
        self._jobs: SimpleQueue[_Job] = SimpleQueue()
        self._writer = threading.Thread(target=self._write_jobs, name="wal", daemon=True)
        self._writer.start()

    @classmethod
    def open(
        cls, directory: Path, identity: Identity, *, sync: bool = True, segment_bytes: int = SEGMENT_BYTES
    ) -> tuple[FileWal, list[StoredEntry]]:
        """Open or create the WAL in `directory`, and return it with its entries.  A torn tail is discarded.

        Raises DataDirectoryError if a file is damaged or foreign, and StorageFailure if the disk fails.
        """
        with files.stopping_on_error(directory):
            found = segments.find(directory, identity, segment_bytes, sync=sync)
            pool = SegmentPool(directory, identity, segment_bytes)
        return cls(found, pool, identity, sync=sync), found.entries

    @property
    def waiting_ns(self) -> int:
        since_ns = self._busy_since_ns
        return 0 if since_ns is None else time.monotonic_ns() - since_ns

    @staticmethod
    def exists(directory: Path) -> bool:
        """Return whether `directory` contains a WAL or any part of one."""
        return any(segments.numbered(directory, prefix) for prefix in (segments.BASE, segments.SEGMENT))

    def append(self, entries: Sequence[WalEntry], *, spare_ns: int = 0) -> asyncio.Future[None]:
        if self.failed.done():
            done = self._loop.create_future()
            done.set_exception(self.failed.result())
        elif self._sync_estimate_ns < spare_ns and self._may_write_inline(entries):
            done = self._write_inline(entries)
        else:
            done = self._loop.create_future()
            self._enqueue(_Job(entries, done=done))
        self._seal_later()
        return done

    def truncate(self, seq: int, *, saved: int | None = None) -> None:
        if not self.failed.done():
            self._enqueue(_Job(truncated=(seq, seq if saved is None else saved)))

    def search[T](self, types: Container[int], seq: int, match: Callable[[WalEntry], T | None]) -> T | None:
        """Call `match` on the written entries for `seq`, newest first, and return the first result that is not None.

        Only entries whose type is in `types` are considered.  Raises StorageFailure.
        """
        with self._files_lock:
            parts: list[Base | WalSegment] = [self._base, *self._closed, self._active]
            for part in reversed(parts):
                positions = [at for at in reversed(part.positions) if at.seq == seq and at.type in types]
                for entry in segments.load([StoredEntry(at.type, seq, part.path, at) for at in positions]):
                    found = match(entry)
                    if found is not None:
                        return found
        return None

    async def close(self) -> None:
        if self._seal_timer is not None:
            self._seal_timer.cancel()
        if self._writer.is_alive():
            self._enqueue(_Job(stops=True))
            await self._loop.run_in_executor(None, self._writer.join)

    # --- in the loop's thread

    def _enqueue(self, job: _Job) -> None:
        self._pending_jobs += 1
        self._jobs.put(job)

    def _may_write_inline(self, entries: Sequence[WalEntry]) -> bool:
        """Return whether no job is pending and the entries fit in the active segment (the next may not be ready)."""
        return not self._pending_jobs and self._active.fitting(entries) == len(entries)

    def _write_inline(self, entries: Sequence[WalEntry]) -> asyncio.Future[None]:
        self._busy_since_ns = time.monotonic_ns()
        try:
            if entries:
                self._write(GroupKind.DATA, entries)
        except OSError as error:
            done = self._loop.create_future()
            self._resolve([done], self._failure(error), 0)
            self._enqueue(_Job(stops=True))
            return done
        finally:
            self._busy_since_ns = None
        return self._written

    def _seal_later(self) -> None:
        self._written_ns = time.monotonic_ns()
        if self._seal_timer is None:
            self._seal_timer = self._loop.call_later(SEAL_AFTER_S, self._seal_if_quiet)

    def _seal_if_quiet(self) -> None:
        self._seal_timer = None
        if self.failed.done():
            return
        quiet_s = (time.monotonic_ns() - self._written_ns) / 1e9
        if quiet_s < SEAL_AFTER_S or self._pending_jobs:
            wait_s = SEAL_AFTER_S if self._pending_jobs else SEAL_AFTER_S - quiet_s
            self._seal_timer = self._loop.call_later(wait_s, self._seal_if_quiet)
        elif not self._sealed:
            self._enqueue(_Job(seals=True))

    # --- in the writer thread, or in the loop's while the writer thread has no pending job

    def _write_jobs(self) -> None:
        stopping = False
        while not stopping:
            jobs = [self._jobs.get(), *self._take_queued()]
            stopping = any(job.stops for job in jobs)
            done = [job.done for job in jobs if job.done is not None]
            truncated = max((job.truncated for job in jobs if job.truncated is not None), default=None)
            seals = stopping or all(job.seals for job in jobs)
            finished = 0
            self._busy_since_ns = time.monotonic_ns()
            try:
                self._commit([entry for job in jobs for entry in job.entries])
                if truncated is None and not seals:
                    finished = len(jobs)
                self._report(done, None, finished)
                done = []
                if truncated is not None:
                    self._truncate(*truncated)
                if seals and not self._sealed and not self.failed.done():
                    self._write(GroupKind.SEAL)
                if not finished:
                    self._report(done, None, len(jobs))
            except OSError as error:
                self._report(done, self._failure(error), len(jobs) - finished)
                stopping = True
        os.close(self._active.descriptor)
        self._pool.close()
        if self._next.exception() is None:
            os.close(self._next.result().descriptor)

    def _take_queued(self) -> list[_Job]:
        """Remove and return all queued jobs, without waiting."""
        jobs = []
        with suppress(Empty):
            while True:
                jobs.append(self._jobs.get_nowait())
        return jobs

    def _failure(self, error: OSError) -> StorageFailure:
        """Return the failure that ends the WAL.  There is no retry: after a failed sync the disk's state is unknown."""
        return StorageFailure.of_file(self._active.path, error)

    def _commit(self, entries: Sequence[WalEntry]) -> None:
        while entries:
            fitting = self._active.fitting(entries)
            if fitting:
                self._write(GroupKind.DATA, entries[:fitting])
                entries = entries[fitting:]
            else:
                self._rotate_segment()

    def _write(self, kind: GroupKind, entries: Sequence[WalEntry] = ()) -> None:
        began = time.monotonic_ns()
        self.bytes_written += self._active.write(kind, entries, sync=self._sync)
        took_ns = time.monotonic_ns() - began
        self.sync_ns += took_ns
        self.syncs += 1
        slower_ns = took_ns - self._sync_estimate_ns
        self._sync_estimate_ns += slower_ns if slower_ns < 0 else slower_ns // _RISE
        self._sealed = kind != GroupKind.DATA
        following = self._next
        if following is not self._checked and following.done():
            error = following.exception()
            if error is not None and not is_disk_full(error):
                raise error  # the disk failed; a full disk does no harm before the next segment is needed
            self._checked = following

    def _rotate_segment(self) -> None:
        try:
            following = self._next.result()
        except OSError as error:
            if not is_disk_full(error):
                raise
            following = self._pool.prepare(self._active.number + 1).result()  # there may be space by now
        self._write(GroupKind.END)
        os.close(self._active.descriptor)
        with self._files_lock:
            self._closed.append(self._active)
            self._active = following
        self._next = self._pool.prepare(following.number + 1)

    def _truncate(self, seq: int, saved: int) -> None:
        if not self._closed or (len(self._closed) < CLOSED_MIN and self._pool.has_ample_space):
            return
        if saved < seq:
            self._drop_all_segments(seq, saved)
        else:
            self._drop_oldest_segments(seq)

    def _drop_all_segments(self, seq: int, saved: int) -> None:
        """Replace the whole WAL by a base with the entries that are still needed, if that frees half of its bytes.

        A start skips leftover entries only if the saved state covers them.  Above that state, a vote whose batch was
        in a dropped segment would look like damage, so no entry up to `seq` may be left over.
        """
        # This requires the next segment.  Without space for it, the replica can still fill the active one.
        error = self._next.exception()
        if error is not None and is_disk_full(error):
            return
        parts: list[Base | WalSegment] = [self._base, *self._closed, self._active]
        stored = [StoredEntry(at.type, at.seq, part.path, at) for part in parts for at in part.positions]
        kept = still_needed(stored, seq)
        if 2 * _length([each.position for each in kept]) <= sum([segment.size for segment in self._closed]):
            self._rotate_segment()
            self._replace_base([(each.path, [each.position]) for each in kept], len(self._closed), saved)

    def _drop_oldest_segments(self, seq: int) -> None:
        """Drop the oldest segments if at most half of their bytes are still needed, copying those to a new base.

        Appends wait for the copy, so it is limited to the size of one segment.  Any further segments wait for a later
        checkpoint, by which time they are no longer needed.

        The retention rule is applied to each segment separately, so an entry may be carried over even though a later
        entry supersedes it.  This is safe, and lets a checkpoint examine only the oldest segments, not the whole WAL.
        """
        kept = [_kept(self._base.positions, seq)]
        needed = _length(kept[0])
        held = 0
        for segment in self._closed:  # sequence numbers grow, so no segment after a needed one can be dropped
            positions = _kept(segment.positions, seq)
            needed += _length(positions)
            held += segment.size
            if 2 * needed > held or needed > SEGMENT_BYTES:
                break
            kept.append(positions)
        count = len(kept) - 1
        if count:
            paths = [self._base.path, *[segment.path for segment in self._closed[:count]]]
            self._replace_base(list(zip(paths, kept, strict=True)), count, seq)

    def _replace_base(self, kept: Sequence[tuple[Path, list[WalPosition]]], count: int, saved: int) -> None:
        """Replace the base and the oldest `count` segments by a new base that contains the entries in `kept`."""
        old = self._base
        superseded = [segment.path for segment in self._closed[:count]]
        entries = (entry for path, positions in kept for entry in segments.read_entries(path, positions))
        following = (*self._closed, self._active)[count]
        base = segments.make_base(old.path.parent, self._identity, following.number, saved, entries)
        with self._files_lock:  # only now, because the new base must be durable first
            self._base = base
            self._closed = self._closed[count:]
        files.unlink(old.path)
        self._pool.recycle(superseded)
        if self._next.done() and self._next.exception() is not None:
            self._next = self._pool.prepare(self._active.number + 1)  # the disk was full before

    def _report(self, done: list[asyncio.Future[None]], failure: StorageFailure | None, finished: int) -> None:
        if finished:  # before the loop's thread may write again
            self._busy_since_ns = None
        if done or finished or failure is not None:
            try:
                self._loop.call_soon_threadsafe(self._resolve, done, failure, finished)
            except RuntimeError:
                return  # the loop is closed, so nobody is waiting

    # --- in the loop's thread again

    def _resolve(self, done: list[asyncio.Future[None]], failure: StorageFailure | None, finished: int) -> None:
        self._pending_jobs -= finished
        if failure is not None:
            self.failed.set_result(failure)
            # The writer thread has ended, so the jobs behind the failed job fail here.
            done += [job.done for job in self._take_queued() if job.done is not None]
        for future in done:
            if future.cancelled():
                continue
            if failure is None:
                future.set_result(None)
            else:
                future.set_exception(failure)


def _kept(positions: Sequence[WalPosition], seq: int) -> list[WalPosition]:
    """Return the entries of one file that are still needed, in the order of writing."""
    return sorted(still_needed(positions, seq), key=lambda position: position.offset)


def _length(positions: Iterable[WalPosition]) -> int:
    return sum(position.length for position in positions)
