"""The part of a sync that revisits earlier batches: it fetches hashes across gaps, and damaged or lost segments."""

import asyncio
from bisect import bisect_left
from contextlib import aclosing, suppress

from bft.client.admin import JournalReader, NotServed
from bft.common.proofs.journal_roots import ProvenRoot, compare
from bft.errors import VerificationFailed
from bft.journal.hashes import Run
from bft.journal.segments import Head, NotKept
from bft.ops.journal.archive.files import joined
from bft.ops.journal.archive.opening import Progress
from bft.ops.journal.archive.segments import ArchivedSegments
from bft.ops.journal.archive.writer import ArchiveWriter
from bft_crypto.merkle import Edge


class ArchiveRepair:
    """Completes and heals the committed ranges of an archive.

    It never deletes anything, and leaves committing to the caller.  Methods may raise BftError or OSError.
    """

    def __init__(self, writer: ArchiveWriter, reader: JournalReader, progress: Progress) -> None:
        self._writer = writer
        self._reader = reader
        self._progress = progress
        self.healed = 0  # segments

    # --- gaps

    async def link(self, *, thorough: bool) -> None:
        """Fetch the hashes across each gap, which prove that the batches after the gap continue those before it.

        Hashes that are already in the archive are checked only if `thorough` is set.  Raises TwoHistories.
        """
        segments = self._writer.segments
        before = None
        for proven_range in self._writer.proven_ranges:
            gap = range(0 if before is None else before.end.size, proven_range.start, segments.hashes.unit)
            top = proven_range.start if thorough else _lowest_known(segments, gap)
            if thorough or segments.edge_at(proven_range.start) is None:  # the range's own segments may be lost
                await self._fetch_hashes(segments, proven_range.end, proven_range.start)
            found = (segments.edge_at(top) or segments.edge_at(proven_range.start)) if top > gap.start else None
            if found is not None:
                await self._fetch_hashes(segments, found[0], gap.start)
            if before is not None:
                later = segments.edge_at(before.end.size, by=proven_range.proof)
                if later is not None:
                    compare(later[1], before.proof)
            before = proven_range

    async def _fetch_hashes(self, segments: ArchivedSegments, end: Edge, since: int) -> None:
        top = end.size
        while end.size > since:
            await asyncio.sleep(0)
            run = _own_run(segments, end, since) or await self._reader.hashes(end)
            if run is None:
                return
            run = run.since(since)
            self._writer.add_hashes(run)
            end = run.before
            self._progress(top - end.size, top - since)

    def adopt(self) -> None:
        """Adopt segment files inside the gaps if the hashes prove them, as when both lists of ranges were lost."""
        segments = self._writer.segments
        for gap in self._writer.gaps:
            for first in filter(lambda first: segments.path(first).exists(), gap[:: segments.interval]):
                with suppress(VerificationFailed):
                    head = segments.unproven_head(first)
                    proof = self._writer.root_at(head.after.size)
                    before = self._writer.root_at(head.before.size)
                    if proof and before and (before.root, proof.root) == (head.before.root, head.after.root):
                        self._writer.add(head, proof)

    # --- damage

    async def repair(self) -> None:
        """Check every segment and fetch the damaged ones again.  Batches that no source has are marked as lost."""
        segments = self._writer.segments
        total = sum([len(each.batches) for each in self._writer.proven_ranges])
        done = 0
        for proven_range in self._writer.proven_ranges:
            for first in proven_range.batches[:: segments.interval]:
                await self._repair_segment(segments, first, proven_range.proof)
                done += segments.interval
                self._progress(done, total)

    async def retry_lost(self) -> None:
        """Try again to fetch the segments that contain batches marked as lost."""
        segments = self._writer.segments
        for proven_range in self._writer.proven_ranges:
            for lost in self._writer.lost:
                start = max(segments.batches_of(lost.start).start, proven_range.batches.start)
                for first in range(start, min(lost.stop, proven_range.batches.stop), segments.interval):
                    await self._repair_segment(segments, first, proven_range.proof)

    async def _repair_segment(self, segments: ArchivedSegments, first: int, later: ProvenRoot) -> None:
        await asyncio.sleep(0)
        batches = segments.batches_of(first)
        try:
            head, _ = segments.head(first)
        except VerificationFailed:
            head = None
        bad = [batches] if head is None else _unusable(segments, head)
        if bad and await self._fetch_again(first, later):
            bad = []
            self.healed += 1
        elif head is not None and bad != [batches] and not _has_head(segments, head):
            self._writer.restore_head(head)
            if not bad:
                self.healed += 1
        self._writer.flush()
        self._writer.set_lost(batches, bad)

    async def _fetch_again(self, first: int, later: ProvenRoot) -> bool:
        found = await self._reader.head(first, [later])
        if found is None or found.head.first != first:
            return False
        if found.proof.checkpoint != later.checkpoint:  # a lagging replica has proven it by its own checkpoint
            own = self._writer.root_at(found.proof.size)
            if own is None:
                return False
            compare(own, found.proof)
        try:
            async with aclosing(self._reader.records(found)) as records:
                await self._writer.store(found.head, records)
        except NotServed:
            return False
        self._writer.note_healed(found.head)
        return True


def _lowest_known(segments: ArchivedSegments, gap: range) -> int:
    """Return the position from which the archive has the hashes of a gap.  They are fetched from the end backwards."""

    def is_known(start: int) -> bool:
        try:
            return bool(segments.hashes.node(start, gap.step))
        except NotKept:
            return False

    return gap.start + gap.step * bisect_left(gap, True, key=is_known)


def _own_run(segments: ArchivedSegments, end: Edge, since: int) -> Run | None:
    """Find the last hashes of a trusted tree locally, in the hash file or in a segment that is not in any range."""
    with suppress(NotKept):
        run = segments.hashes.run_before(end.size, since=since)
        if run.after == end:
            return run
    with suppress(VerificationFailed):
        run = Run.of(segments.unproven_head(end.size))
        if run.after == end:
            return run
    return None


def _unusable(segments: ArchivedSegments, head: Head) -> list[range]:
    found = segments.batches(head, head.first, head.after.size)
    damaged = [seq for seq, batch in found if type(batch) is VerificationFailed]  # not falsely signed, or merely newer
    return joined([range(seq, seq + 1) for seq in damaged])


def _has_head(segments: ArchivedSegments, head: Head) -> bool:
    try:
        return segments.unproven_head(head.first) == head
    except VerificationFailed:
        return False
