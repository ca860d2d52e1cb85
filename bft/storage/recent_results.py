"""The traces of the recent batches, beside the WAL, and the check that a replay changes no result.

A starting replica executes the batches after its saved checkpoint again.  Other code, settings or another Python could
give other results than clients were told, and after a rolling restart all replicas would agree on the new ones.  So the
replica starts only if the replay matches the traces.  A replay sends nothing and saves nothing, so a refused start
loses nothing.  After a crash the WAL may lack the last COMMITs; those batches are compared when they commit again,
before a reply or a checkpoint vote leaves.

A trace is written before any reply to its batch leaves, and is synced only at a planned stop: it survives `kill -9`,
but a power loss or a full disk may cost the latest traces.  A batch without a trace is not compared.
"""

import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple
from zlib import crc32

import structlog

from bft.config.runtime import Runtime
from bft.errors import ServiceError, StorageFailure
from bft.execution.activity import and_others, name_of
from bft.execution.trace import BatchTrace, Step, first_difference
from bft.messagepack import pack, typed_reader
from bft.protocol.messages import Seq
from bft.storage import files

_NAME: Final = "results-"  # and the first sequence number: a file for each checkpoint interval
_HEAD: Final = struct.Struct(">II")  # of a frame: the length and the CRC of what follows
_DISOWNED: Final = pack((None, None))
_SHOWN_DIGITS: Final = 12
_read_frame: Final = typed_reader(tuple[Runtime | None, BatchTrace | None])
_log = structlog.get_logger()


class _Entry(NamedTuple):
    """Where the latest trace of a batch is."""

    offset: int
    length: int
    digest: bytes  # of the trace of an executed batch; empty after a dry run
    is_binding: bool  # written before this start, and the state has not proved to be wrong since


class RecentResults:
    """The files `results-*` of a locked data directory; without a directory nothing is kept.  Raises StorageFailure."""

    def __init__(self, data: Path | None, interval: int, runtime: Runtime | None) -> None:
        self._data = data
        self._interval = interval
        self._runtime = runtime
        self._entries: dict[Seq, _Entry] = {}
        self._ends: dict[Seq, int] = {}  # of the sound frames in each file
        self._open: tuple[Seq, int] | None = None  # the file that was written last, and its descriptor
        self._replayed: list[BatchTrace] | None = []  # that the files lack; None after the replay
        self._has_failed = False
        for path in () if data is None else data.glob(f"{_NAME}*"):
            first = path.name.removeprefix(_NAME)
            if first.isdecimal():
                self._load(int(first))

    # --- the replay

    def on_batch(self, trace: BatchTrace) -> None:
        """Keep the trace.  Raise ServiceError if the batch gave something else before this start."""
        entry = self._entries.get(trace.seq)
        runtime, earlier = self._read(trace.seq) if entry is not None and entry.is_binding else (None, None)
        if earlier is not None and (step := first_difference(earlier, trace)) is not None:
            raise ServiceError(self._refusal(trace.seq, step, runtime))
        if entry is not None and entry.digest and (earlier is not None or not trace.is_executed):
            return  # the trace that is kept tells as much
        if self._replayed is None:
            self._write(trace)
        else:
            self._replayed.append(trace)

    def end_replay(self) -> None:
        """The replica starts: only now do the files change."""
        replayed = self._replayed or []
        self._replayed = None
        for trace in replayed:
            self._write(trace)

    def _refusal(self, seq: Seq, step: Step, before: Runtime | None) -> str:
        now = self._runtime
        if before is not None and now is not None and before.code != now.code:
            cause = f"the service's code has changed from {before.code[:_SHOWN_DIGITS]} to {now.code[:_SHOWN_DIGITS]}"
            way_back = f"the code {before.code[:_SHOWN_DIGITS]} (new rules wait for a new `version`)"
        elif before is not None and now is not None and before.python != now.python:
            cause = f"the Python has changed from {before.python} to {now.python}"
            way_back = f"{before.python}, and take a checkpoint with `bft backup --fresh` before the change"
        else:
            cause = "[service_options] or a library has changed, or the service is not deterministic"
            way_back = "the earlier settings and libraries"
        return (
            f"the start is refused, and nothing was changed: {describe(seq, step)} now returns or writes something "
            f"else than before, and {cause}; to keep this replica's results, start it with {way_back}; if what is "
            "installed now is right, give those results up with `bft replica accept-results`"
        )

    # --- for the doctor

    def digests(self) -> dict[Seq, bytes]:
        """A digest of the trace of each executed batch that is kept."""
        return {seq: entry.digest for seq, entry in self._entries.items() if entry.digest}

    def trace(self, seq: Seq) -> BatchTrace | None:
        return self._read(seq)[1] if seq in self._entries else None

    # --- upkeep

    def disown(self) -> None:
        """The state was wrong, so a replay is right to differ from the traces so far.  The doctor still gets them."""
        self._entries = {seq: entry._replace(is_binding=False) for seq, entry in self._entries.items()}
        for first in list(self._ends):
            self._append(first, _DISOWNED)
        self.close()

    def trim(self, saved: Seq) -> None:
        """Checkpoint `saved` is on disk.  One earlier interval stays, which tells what a repair has corrected."""
        for first in [first for first in self._ends if first + 2 * self._interval <= saved + 1]:
            del self._ends[first]
            with suppress(OSError):
                self._path(first).unlink()
        self._entries = {seq: entry for seq, entry in self._entries.items() if self._first_of(seq) in self._ends}

    def close(self) -> None:
        """Make the traces durable.  The next one opens its file again."""
        self._close_file()
        for first in self._ends:
            with suppress(OSError), self._path(first).open("rb") as file:
                os.fsync(file.fileno())

    # --- the files

    def _first_of(self, seq: Seq) -> Seq:
        return seq - (seq - 1) % self._interval

    def _path(self, first: Seq) -> Path:
        return (self._data or Path()) / f"{_NAME}{first}"

    def _load(self, first: Seq) -> None:
        try:
            content = self._path(first).read_bytes()
        except OSError as error:
            raise StorageFailure.of_file(self._path(first), error) from error
        self._ends[first] = 0
        for offset, payload in _frames(content):
            trace = _read_frame(payload)[1]
            if trace is None:
                for seq in self._entries.keys() & range(first, first + self._interval):
                    self._entries[seq] = self._entries[seq]._replace(is_binding=False)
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
        """Where the payload is now; None if it was not written.  The replica goes on, because the WAL has the batch."""
        if self._data is None:
            return None
        end = self._ends.setdefault(first, 0)
        try:
            if self._open is None or self._open[0] != first:
                self._close_file()
                self._open = first, os.open(self._path(first), os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
                os.ftruncate(self._open[1], end)  # frames behind a torn one are older than the next
            files.write_at(self._open[1], _HEAD.pack(len(payload), crc32(payload)) + payload, end)
        except OSError as error:
            if not self._has_failed:
                _log.warning("results are not recorded, so the next start cannot compare them", error=str(error))
            self._has_failed = True
            return None
        self._ends[first] = end + _HEAD.size + len(payload)
        return end + _HEAD.size

    def _close_file(self) -> None:
        if self._open is not None:
            os.close(self._open[1])
            self._open = None


def read_trace(data: Path, interval: int, seq: Seq) -> BatchTrace | None:
    """The trace of a batch in the files of a replica, which may be running; None if it cannot be read."""
    try:
        return RecentResults(data, interval, None).trace(seq)
    except (StorageFailure, OSError):
        return None


def forget_results(data: Path) -> None:
    """Let the next start of a stopped replica accept whatever its replay gives.  Raises OSError."""
    for path in data.glob(f"{_NAME}*"):
        files.remove(path)


def describe(seq: Seq, step: Step) -> str:
    """A step for people, without the arguments."""
    if not step.client_name:
        return f"a timer or the end of batch {seq}"
    name = name_of(step.operation)
    others = and_others(step.operations)
    return f"request {step.number} of {step.client_name}{f' ({name}{others})' * bool(name)} in batch {seq}"


def _frames(content: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield offset and payload of each frame, up to the first one that is not sound."""
    offset = _HEAD.size
    while offset <= len(content):
        length, checksum = _HEAD.unpack_from(content, offset - _HEAD.size)
        payload = content[offset : offset + length]
        if not length or len(payload) < length or crc32(payload) != checksum:
            return
        yield offset, payload
        offset += length + _HEAD.size


def _digest(trace: BatchTrace) -> bytes:
    """Includes the batch's digest, so that a short value cannot be looked up."""
    return sha256(pack(trace)).digest()[:8] if trace.is_executed else b""
