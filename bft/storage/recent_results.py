"""Traces of recent batches, stored next to the WAL to check that a replay produces the same results.

At startup a replica re-executes the batches after its saved checkpoint.  Different code, settings or a different Python
could produce results other than those the clients received, and after a rolling restart all replicas would agree on
the new ones.  The replica therefore starts only if the replay matches the traces.  A replay sends and saves nothing, so
a refused start loses nothing.  After a crash the last COMMITs may be missing from the WAL; those batches are compared
when they commit again, before any reply or checkpoint vote is sent.

A trace is written before any reply for its batch is sent, but is only synced on a clean shutdown.  It survives
`kill -9`, but a power loss or a full disk may lose the latest traces.  A batch without a trace is not compared.
"""

import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final
from zlib import crc32

from msgspec import Struct
from msgspec.structs import replace

from bft.errors import ServiceError, StorageFailure
from bft.execution.activity import and_others, name_of
from bft.execution.trace import BatchTrace, Step, first_difference
from bft.protocol.messagepack import pack, typed_reader
from bft.protocol.messages import Seq
from bft.releases.runtime import Runtime
from bft.storage import files, log

_NAME: Final = "results-"  # followed by the first sequence number; there is one file per checkpoint interval
_HEAD: Final = struct.Struct(">II")  # begins a frame: the length and the CRC of what follows
_DISOWNED: Final = pack((None, None))
_SHOWN_DIGITS: Final = 12
_read_frame: Final = typed_reader(tuple[Runtime | None, BatchTrace | None])
_log = log.OWN


class _Entry(Struct, frozen=True, gc=False):
    """The location of the latest trace of a batch."""

    offset: int
    length: int
    digest: bytes  # covers the trace of an executed batch; empty after a dry run
    is_binding: bool  # written before this start, and the state has not proved to be wrong since


class RecentResults:
    """The `results-*` files in a locked data directory.

    If `data` is None, nothing is stored.  Raises StorageFailure.
    """

    def __init__(self, data: Path | None, interval: int, runtime: Runtime | None) -> None:
        self._data = data
        self._interval = interval
        self._runtime = runtime
        self._entries: dict[Seq, _Entry] = {}
        self._ends: dict[Seq, int] = {}  # the end of the sound frames in each file
        self._open: tuple[Seq, int] | None = None  # the file that was written last, and its descriptor
        self._replayed: list[BatchTrace] | None = []  # traces missing from the files; None after the replay
        self._has_failed = False
        if data is None:
            return
        for path in data.glob(f"{_NAME}*"):
            first = path.name.removeprefix(_NAME)
            if first.isdecimal():
                self._load(int(first))

    # --- the replay

    def on_batch(self, trace: BatchTrace, code: str = "") -> None:
        """Store a batch's trace.  `code` is the release that is running now, if it may have changed.

        Raises ServiceError if the batch had a different result before this start.
        """
        if code and self._runtime is not None:
            self._runtime = self._runtime._replace(code=code)
        entry = self._entries.get(trace.seq)
        runtime, earlier = self._read(trace.seq) if entry is not None and entry.is_binding else (None, None)
        if earlier is not None:
            step = first_difference(earlier, trace)
            if step is not None:
                raise ServiceError(self._refusal(trace.seq, step, runtime))
        if entry is not None and entry.digest and (earlier is not None or not trace.is_executed):
            return  # the stored trace contains at least as much information
        if self._replayed is None:
            self._write(trace)
        else:
            self._replayed.append(trace)

    def end_replay(self) -> None:
        """Finish the replay and write its traces.  The files are not modified before this call."""
        replayed = self._replayed or []
        self._replayed = None
        for trace in replayed:
            self._write(trace)

    def _refusal(self, seq: Seq, step: Step, before: Runtime | None) -> str:
        now = self._runtime
        if before is not None and now is not None and before.code != now.code:
            cause = f"the service's code has changed from {before.code[:_SHOWN_DIGITS]} to {now.code[:_SHOWN_DIGITS]}"
            way_back = f"the code {before.code[:_SHOWN_DIGITS]} (cancel any override; new behaviour needs an upgrade)"
        elif before is not None and now is not None and before.python != now.python:
            cause = f"Python has changed from {before.python} to {now.python}"
            way_back = f"{before.python}, and take a checkpoint with `bft backup` before the change"
        else:
            cause = "[service_options] or a library has changed, or the service is not deterministic"
            way_back = "the earlier settings and libraries"
        return (
            f"refusing to start (nothing was changed): {describe(seq, step)} now produces a different result or "
            f"different writes than before, and {cause}; to keep this replica's results, start it with {way_back}; "
            "if the current installation is correct, discard those results with `bft replica accept-results`"
        )

    # --- for the doctor

    def digests(self) -> dict[Seq, bytes]:
        """Return the digest of the stored trace of each executed batch, keyed by sequence number."""
        return {seq: entry.digest for seq, entry in self._entries.items() if entry.digest}

    def trace(self, seq: Seq) -> BatchTrace | None:
        return self._read(seq)[1] if seq in self._entries else None

    # --- upkeep

    def disown(self) -> None:
        """Stop comparing replays with the existing traces, because the state that produced them was wrong.

        The traces remain available to the doctor.
        """
        self._entries = {seq: replace(entry, is_binding=False) for seq, entry in self._entries.items()}
        for first in list(self._ends):
            self._append(first, _DISOWNED)
        self.close()

    def trim(self, truncated: Seq) -> None:
        """Remove old traces now that the WAL may drop the batches up to stable checkpoint `truncated`.

        One earlier interval is kept, to show what was corrected when a wrong state was replaced.
        """
        for first in [first for first in self._ends if first + 2 * self._interval <= truncated + 1]:
            del self._ends[first]
            with suppress(OSError):
                self._path(first).unlink()
        self._entries = {seq: entry for seq, entry in self._entries.items() if self._first_of(seq) in self._ends}

    def close(self) -> None:
        """Close the open file and make the traces durable.  Writing another trace reopens its file."""
        self._close_file()
        for first in self._ends:
            with suppress(OSError):
                files.sync_file(self._path(first))

    # --- the files

    def _first_of(self, seq: Seq) -> Seq:
        return seq - (seq - 1) % self._interval

    def _path(self, first: Seq) -> Path:
        return (self._data or Path()) / f"{_NAME}{first}"

    def _load(self, first: Seq) -> None:
        with files.stopping_on_error(self._path(first)):
            content = self._path(first).read_bytes()
        self._ends[first] = 0
        for offset, payload in _frames(content):
            trace = _read_frame(payload)[1]
            if trace is None:
                for seq in self._entries.keys() & range(first, first + self._interval):
                    self._entries[seq] = replace(self._entries[seq], is_binding=False)
            elif self._first_of(trace.seq) == first:
                self._entries[trace.seq] = _Entry(offset, len(payload), _digest(trace), is_binding=True)
            self._ends[first] = offset + len(payload)

    def _read(self, seq: Seq) -> tuple[Runtime | None, BatchTrace | None]:
        entry = self._entries[seq]
        with suppress(OSError, ValueError), self._path(self._first_of(seq)).open("rb") as file:
            return _read_frame(os.pread(file.fileno(), entry.length, entry.offset))
        return None, None

    def _write(self, trace: BatchTrace) -> None:
        payload = pack((self._runtime, trace))
        offset = self._append(self._first_of(trace.seq), payload)
        if offset is not None:
            self._entries[trace.seq] = _Entry(offset, len(payload), _digest(trace), is_binding=False)

    def _append(self, first: Seq, payload: bytes) -> int | None:
        """Append a frame and return the offset of its payload, or None if the write failed.

        A failure does not stop the replica, because the batch is still in the WAL.
        """
        if self._data is None:
            return None
        end = self._ends.setdefault(first, 0)
        try:
            if self._open is None or self._open[0] != first:
                self._close_file()
                self._open = first, os.open(self._path(first), os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
                os.ftruncate(self._open[1], end)  # any frames after a torn one would be older than the new frame
            files.write_at(self._open[1], _HEAD.pack(len(payload), crc32(payload)) + payload, end)
        except OSError as error:
            if not self._has_failed:
                _log.warning("could not record results, so the next start cannot compare them", error=str(error))
            self._has_failed = True
            return None
        self._ends[first] = end + _HEAD.size + len(payload)
        return end + _HEAD.size

    def _close_file(self) -> None:
        if self._open is not None:
            os.close(self._open[1])
            self._open = None


def read_trace(data: Path, interval: int, seq: Seq) -> BatchTrace | None:
    """Read a batch's trace from the files of a replica, which may be running.  Return None if it cannot be read."""
    try:
        return RecentResults(data, interval, None).trace(seq)
    except StorageFailure, OSError:
        return None


def forget_results(data: Path) -> None:
    """Delete a stopped replica's traces, so that its next start accepts any replay result.  Raises OSError."""
    for path in data.glob(f"{_NAME}*"):
        files.remove(path)


def describe(seq: Seq, step: Step) -> str:
    """Return a human-readable description of a step, omitting the operation's arguments."""
    if not step.client_name:
        return f"a timer or the end of batch {seq}"
    name = name_of(step.operation)
    others = and_others(step.operations)
    operation = f" ({name}{others})" if name else ""
    return f"request {step.number} of {step.client_name}{operation} in batch {seq}"


def _frames(content: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and payload of each frame, stopping at the first damaged one."""
    offset = _HEAD.size
    while offset <= len(content):
        length, checksum = _HEAD.unpack_from(content, offset - _HEAD.size)
        payload = content[offset : offset + length]
        if not length or len(payload) < length or crc32(payload) != checksum:
            return
        yield offset, payload
        offset += length + _HEAD.size


def _digest(trace: BatchTrace) -> bytes:
    """Return a short hash of a trace.  It covers the batch's digest, so a short value cannot be found by lookup."""
    return sha256(pack(trace)).digest()[:8] if trace.is_executed else b""
