"""Brings an archive up to date with the cluster's journal, or with the journal in a replica's directory."""

import asyncio
import math
import signal
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from prometheus_client.core import GaugeMetricFamily, Metric

from bft.client import NotAuthorised
from bft.client.admin import POLL_S, JournalReader, NotServed, ProvenHead
from bft.client.lies import CLUSTER, LIES, LieKind
from bft.common.config.cluster import KEY_VALUE
from bft.common.proofs.journal import ProvenCheckpoint
from bft.common.proofs.journal_roots import ProvenRoot, TwoHistories, compare
from bft.errors import (
    BftError,
    EnvironmentFailure,
    NoQuorum,
    Overloaded,
    SessionLost,
    StorageFailure,
    Timeout,
    VerificationFailed,
)
from bft.ops.journal.archive.files import PRIVATE, PUBLIC, keep_declarations
from bft.ops.journal.archive.opening import ArchiveExtent, Progress
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.archive.repair import ArchiveRepair
from bft.ops.journal.archive.writer import ArchiveWriter
from bft.ops.journal.origin import Origin
from bft.ops.journal.witnesses import Witness, WitnessClient
from bft.ops.metrics_file import write_metrics
from bft.ops.progress import Report, ignore
from bft.protocol.messages import Seq
from bft.storage import files
from bft.storage.directory import DirectoryLock
from bft.storage.scratch import contents_of

_COMMIT_S: Final = 5.0  # at most this much work is lost in a crash
_GAPS_S: Final = 60.0  # the interval at which a follower tries to fill the gaps
_OUTAGES: Final = (NoQuorum, Overloaded, SessionLost, Timeout)
_REFUSALS_MAX: Final = 5  # consecutive refusals that a follower tolerates, as a renewed certificate may be half written
_NO_ADDRESS: Final = (
    "if all replicas have moved since epoch {}, put a member's cluster.epochs beside your cluster.toml and sync again"
)


class Synced(NamedTuple):
    """The result of a sync."""

    added: int  # batches
    healed: int  # segments
    coverage: ArchiveExtent | None  # None if the archive has no checkpoint yet
    signed: int  # the size of the source's highest checkpoint
    failures: str  # a description of the replicas that failed
    not_cosigned: tuple[BftError, ...] = ()  # why a witness has not cosigned the public checkpoint
    trouble: str = ""  # damage that did not stop the sync

    @property
    def problems(self) -> list[BftError]:
        """The problems that did not stop the sync, with the most serious one last."""
        problems = sorted(self.not_cosigned, key=lambda error: error.exit_code)
        if self.trouble:
            problems.append(VerificationFailed(f"{self.trouble}: run `bft journal sync DIR --repair` to fix it"))
        return problems


def sync_journal(
    path: Path,
    *,
    cluster: Path | None = None,
    identity: str = "admin",
    replica: Path | None = None,
    without: Sequence[int] = (),
    fresh: bool = True,
    timeout_s: float = 30.0,
    repair: bool = False,
    witnesses: Sequence[Witness] = (),
    metrics: Path | None = None,
    follow: Callable[[Synced], None] | None = None,
    progress: Progress = ignore,
    report: Report = ignore,
) -> Synced:
    """Bring the archive up to date from the directory `replica`, or otherwise from the replicas of `cluster`.

    Each request to the cluster may take `timeout_s`.  The journal is not read from the replicas in `without`.  Each
    successful sync is recorded in the file `metrics`.  See `sync_archive` for `fresh`, `repair` and `follow`.
    Raises BftError, also if the archive is still empty after a sync without `follow`.
    """

    def on_change(synced: Synced) -> None:
        _write_metrics(metrics, synced)
        if follow is not None:
            follow(synced)

    _write_metrics(metrics, None)  # so that an alert fires if no sync ever succeeds
    if cluster is None or replica is not None:
        origin = Origin.offline(path, cluster, replica, report)
    else:
        origin = Origin.cluster(cluster, identity, without, timeout_s)
    synced = sync_archive(
        path,
        origin,
        fresh=fresh,
        repair=repair,
        witnesses=witnesses,
        follow=None if follow is None else on_change,
        progress=progress,
        report=report,
    )
    if follow is None:
        _write_metrics(metrics, synced)
        if synced.failures:
            report(f"warning: {synced.failures}")
        if synced.coverage is None:
            raise BftError(_why_empty(path, cluster, replica))
    return synced


def _why_empty(archive: Path, cluster: Path | None, replica: Path | None) -> str:
    if replica is not None:
        return f"{replica} has no signed journal yet, or does not keep one: try again later, or sync from the cluster"
    if cluster is None:
        return f"{archive} has no signed checkpoint that proves a segment: repair it with --cluster or --from"
    return (
        "the replicas have not signed a checkpoint of the journal yet: they do so within a minute of the first write, "
        "or immediately if you omit --no-fresh"
    )


def _write_metrics(path: Path | None, synced: Synced | None) -> None:
    if path is not None:
        write_metrics(path, metrics_of(synced), replace=synced is not None)


def metrics_of(synced: Synced | None) -> list[Metric]:
    """Return the metrics of a sync that has just finished, or those before the first one."""
    success_s = 0 if synced is None else time.time()
    gauges = [("success_timestamp_seconds", "When a sync last fetched everything that its source offered", success_s)]
    if synced is not None:
        size = 0 if synced.coverage is None else synced.coverage.checkpoint.size
        batches = 0 if synced.coverage is None else synced.coverage.batches
        not_cosigned = len(synced.not_cosigned)
        gauges += [
            ("size", "The last batch covered by the archive's checkpoint", size),
            ("missing_batches", "Earlier batches that are missing from the archive", size - batches),
            ("missing_cosignatures", "Witnesses that have not cosigned the archive's checkpoint", not_cosigned),
        ]
    return [GaugeMetricFamily(f"bft_archive_{name}", text, value) for name, text, value in gauges]


def sync_archive(
    path: Path,
    origin: Origin,
    *,
    at_least: Seq = 0,
    fresh: bool = True,
    repair: bool = False,
    witnesses: Sequence[Witness] = (),
    follow: Callable[[Synced], None] | None = None,
    progress: Progress = ignore,
    report: Report = ignore,
) -> Synced:
    """Add the missing batches to the archive, up to checkpoint `at_least` or a later one.

    A sync from a cluster includes everything that was acknowledged before it, for which it may advance the cluster to
    its next checkpoint.  If `fresh` is false, or the origin is a replica's directory, it ends at the latest checkpoint.

    With `follow`, the sync continues until SIGTERM or SIGINT, and calls `follow` after each change and at least once a
    minute.  With `repair`, it also checks all segments, fetches damaged ones again or marks them as lost, and rewrites
    all public files.  Raises BftError.
    """

    async def run(writer: ArchiveWriter) -> Synced:
        async with aclosing(JournalReader(writer.epochs, origin.sources)) as reader:
            cover = origin.cover if fresh else None
            sync = _Sync(writer, reader, WitnessClient(witnesses), progress, cover, origin.declarations)
            if follow is None:
                await sync.once(at_least, repair=repair)
                await sync.freshen()
                await sync.ask_declarations()
            else:
                await _until_signal(sync.follow(at_least, follow, report, repair=repair))
            return sync.result()

    with _locked(path):
        try:
            with _suggesting_repair_option():
                writer = ArchiveWriter(path, origin.epochs, origin.cluster_file, repair=repair)
            try:
                return asyncio.run(run(writer))
            except TwoHistories as error:
                LIES.report(LieKind.TWO_HISTORIES, CLUSTER)
                saved = writer.save_proof(error)
                raise VerificationFailed(
                    f"{error}; the archive is unchanged, and the proof in {saved} can be checked with "
                    "`bft journal verify`"
                ) from error
        except OSError as error:
            if error.strerror is None:
                raise
            kind = EnvironmentFailure if isinstance(error, PermissionError) else StorageFailure
            raise kind(f"{error.filename or path}: {error.strerror}; the next sync will resume from here") from error


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    if not (path / PRIVATE).is_dir() and contents_of(path):
        if (path / PUBLIC).is_dir():
            raise EnvironmentFailure(f"{path} contains only the public part of an archive; specify a new directory")
        raise EnvironmentFailure(f"{path} is neither empty nor an archive; specify a new directory")
    with suppress(FileExistsError):
        path.mkdir()
        path.chmod(0o755)  # a web server must reach the public part, whatever the umask is
    files.sync_directory(path.absolute().parent)
    with DirectoryLock.acquire(path / PRIVATE, rule="only one sync can run on an archive at a time"):
        yield


@contextmanager
def _suggesting_repair_option() -> Iterator[None]:
    try:
        yield
    except TwoHistories:
        raise
    except VerificationFailed as error:
        raise VerificationFailed(
            f"{error}; if this is the cluster's archive, fix it with `bft journal sync DIR --repair`"
        ) from error


async def _until_signal(work: Awaitable[None]) -> None:
    task = asyncio.ensure_future(work)
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    await asyncio.wait((task,))
    if not task.cancelled():
        task.result()


class _Sync:
    """One running sync.  A segment is added only if both of its ends agree with the roots already in the archive."""

    def __init__(
        self,
        writer: ArchiveWriter,
        reader: JournalReader,
        witnesses: WitnessClient,
        progress: Progress,
        cover: Callable[[], Awaitable[Seq]] | None,
        declarations: Callable[[], Awaitable[bytes]] | None,
    ) -> None:
        self._writer = writer
        self._reader = reader
        self._witnesses = witnesses
        self._archive_repair = ArchiveRepair(writer, reader, progress)
        self._progress = progress
        self._cover = cover  # None once the archive has everything from before the start, or if it need not
        self._declarations = declarations
        self._added = 0
        self._reported = 0  # the size that was last reported to the replicas
        self._committed_at = time.monotonic()
        self._compared: set[tuple[int, bytes]] = set()  # checkpoints of the latest survey that agree with the archive

    def result(self) -> Synced:
        writer = self._writer
        coverage = None
        if writer.checkpoint is not None:
            archive = Archive(writer.path, writer.epochs, writer.proven_ranges, writer.lost)
            coverage = ArchiveExtent.of(archive, writer.checkpoint)
        failures = self._reader.failures
        not_cosigned = tuple(self._witnesses.failures.values())
        return Synced(
            added=self._added,
            healed=self._archive_repair.healed,
            coverage=coverage,
            signed=self._reader.signed,
            failures=failures,
            not_cosigned=not_cosigned,
            trouble=writer.trouble,
        )

    @property
    def _end(self) -> int:
        return self._writer.proven_ranges[-1].end.size if self._writer.proven_ranges else 0

    async def once(self, at_least: Seq, *, repair: bool = False, gaps: bool = True) -> None:
        """Sync up to the highest checkpoint that the replicas currently report."""
        await self._survey(at_least)
        until = self._reader.signed
        ranges = self._starts()
        before = -1
        if repair:
            self._commit()
        await self._fill(gaps=gaps)
        # Retry after a new gap or an incomplete fetch: a replica may have lagged, or the membership may have changed.
        while (self._starts() - ranges - {0} or self._end < until) and self._added > before:
            ranges = self._starts()
            before = self._added
            gaps = True
            await self._survey()
            await self._fill(gaps=True)
        if gaps:
            await self._repair_archive(repair=repair)
        await self._publish()
        if self._end and (gaps or self._end != self._reported):
            await self._reader.report(self._end)
            self._reported = self._end
        await self._require_complete(max(until, at_least))

    async def freshen(self) -> None:
        """Add the batches that no checkpoint covers yet.  A follower does this only at its start.

        This comes after `once`, so that an outage still leaves the archive with all signed batches, and a cluster that
        was rolled back is not made to sign a second history.
        """
        if self._cover is None:
            return
        try:
            due = await self._cover()
        except _OUTAGES as error:
            error.args = (f"{error}; the archive ends with batch {self._end}, and only --no-fresh accepts that",)
            raise
        if self._end < due:
            await self.once(due, gaps=False)
        self._cover = None

    async def ask_declarations(self) -> None:
        """Keep the service's declared types for the export.  The archive is complete without them."""
        if self._declarations is not None and self._writer.epochs.current.service != KEY_VALUE:
            with suppress(BftError):
                keep_declarations(self._writer.path, await self._declarations())

    async def _require_complete(self, until: Seq) -> None:
        reader = self._reader
        if not reader.sources.are_present:
            if reader.failures and not reader.answered:
                raise VerificationFailed(f"cannot sync this archive from the directory: {reader.failures}")
        elif not reader.answered:
            advice = _NO_ADDRESS.format(reader.epochs.current.epoch)
            raise NoQuorum(f"no replica answers: {reader.failures}; {advice}")
        if reader.answered:
            reader.require_correct_answer()
        await reader.require_reached(self._end)
        if self._end < until:
            why = reader.failures or "`journal_size` and the disk limit how much a replica keeps"
            raise NoQuorum(f"no replica provided batches {self._end + 1} to {until} of the journal: {why}")

    def _starts(self) -> set[int]:
        return {each.start for each in self._writer.proven_ranges}

    async def follow(self, at_least: Seq, tell: Callable[[Synced], None], report: Report, *, repair: bool) -> None:
        """Sync until cancelled, waiting out outages.  A persistent refusal ends it, so that a supervisor notices."""
        reported: object = None
        is_troubled = False
        refusals = 0
        gaps_at = -math.inf
        while True:
            if gaps := time.monotonic() >= gaps_at:
                gaps_at = time.monotonic() + _GAPS_S
            try:
                await self.once(at_least, repair=repair, gaps=gaps)
                await self.freshen()
                if gaps:
                    await self.ask_declarations()
            except (*_OUTAGES, NotAuthorised) as error:
                refusals = refusals + 1 if isinstance(error, NotAuthorised) else 0
                if refusals and (reported is None or refusals > _REFUSALS_MAX):
                    raise
                if not is_troubled:
                    report(f"{error}; trying again")
                is_troubled = True
                gaps_at = -math.inf
            else:
                news = (self._added, self._writer.note)
                if news != reported or gaps:
                    tell(self.result())
                reported = news
                is_troubled = False
                refusals = 0
            at_least = 0
            repair = False
            await asyncio.sleep(POLL_S)

    async def _survey(self, at_least: Seq = 0) -> None:
        await self._reader.survey_until(at_least)
        self._writer.epochs = self._reader.epochs

    def _checkpoints(self) -> list[ProvenRoot]:
        """Return all signed checkpoints that the replicas report or the archive contains."""
        kept = [self._writer.checkpoint, *[each.proof.checkpoint for each in self._writer.proven_ranges]]
        return [*self._reader.checkpoints, *[ProvenRoot(each) for each in kept if each is not None]]

    async def _fill(self, *, gaps: bool) -> None:
        checkpoints = self._checkpoints()
        for each in checkpoints:
            compare(each, *checkpoints)
            if (each.size, each.root) not in self._compared:
                compare(each, self._writer.root_at(each.size))
        self._compared = {(each.size, each.root) for each in checkpoints}
        end = self._end
        wanted_gaps = self._writer.gaps if gaps else []
        try:
            for gap in wanted_gaps:
                known = self._writer.root_at(gap[-1])
                if known is not None:  # otherwise nothing could be linked to the following range
                    await self._fetch(gap[0], gap[-1], checkpoints, known)
            await self._fetch(end + 1, self._reader.signed, checkpoints)
        except asyncio.CancelledError, NotAuthorised:
            self._commit()
            raise
        self._commit()

    async def _fetch(self, seq: Seq, last: Seq, checkpoints: list[ProvenRoot], known: ProvenRoot | None = None) -> None:
        """Fetch the segments from `seq` to `last`, requesting each head while the previous segment is downloading."""
        if seq > last:
            return
        ask = partial(self._reader.head, known=[known] if known else [])
        asking = asyncio.create_task(ask(seq))
        try:
            while (found := await asking) is not None and found.head.first <= last:
                reached = found.head.after.size
                if reached < last:
                    asking = asyncio.create_task(ask(reached + 1))
                await self._add(found, checkpoints, known)
                self._progress(reached, last)
                if self._writer.is_commit_due or time.monotonic() > self._committed_at + _COMMIT_S:
                    self._commit()
                if reached >= last:
                    return
        finally:
            asking.cancel()
            await asyncio.gather(asking, return_exceptions=True)

    async def _add(self, found: ProvenHead, checkpoints: list[ProvenRoot], known: ProvenRoot | None) -> None:
        head = found.head
        proof = found.proof
        before = self._writer.root_at(head.before.size)
        if before is not None and before.root != head.before.root:
            compare(before, found.before)
        compare(proof, known)
        for each in checkpoints:
            if head.before.size <= each.size <= head.after.size:
                compare(each, proof.within(head, each.size))
        with suppress(NotServed):
            async with aclosing(self._reader.records(found)) as records:
                await self._writer.store(head, records)
            # Prefer a proof without steps, because only then can that checkpoint be published.
            self._writer.add(head, next((each for each in checkpoints if each.size == proof.size), proof))
            self._added += len(head.leaves)

    async def _repair_archive(self, *, repair: bool) -> None:
        await self._archive_repair.link(thorough=repair)
        if repair:
            self._archive_repair.adopt()
            self._commit()
            await self._archive_repair.repair()
        else:
            await self._archive_repair.retry_lost()
        self._commit()

    def _commit(self) -> None:
        if self._writer.has_news:
            with _suggesting_repair_option():
                self._writer.commit()
        self._committed_at = time.monotonic()

    async def _publish(self) -> None:
        found = self._writer.next_note()
        if found is not None:
            checkpoint, note = found
            note = await self._witnesses.cosign(
                checkpoint, note, self._writer.own_key, partial(self._prove, checkpoint)
            )
            self._writer.publish(checkpoint, note)

    def _prove(self, checkpoint: ProvenCheckpoint, size: int) -> bytes | None:
        """Return the consistency proof from an earlier size to the checkpoint, or None if hashes are missing."""
        if size in (0, checkpoint.size):
            return b""
        segments = self._writer.segments
        found = segments.edge_at(size)
        proven = found and segments.prove(found[0], ProvenRoot(checkpoint))
        return proven.steps[-1][2] if proven else None
