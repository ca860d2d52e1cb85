"""Recovering the ranges of an archive whose metadata files are damaged or out of step with each other.

The files can be out of step if, for example, the archive was copied during a sync.  Either list of ranges, or the
public checkpoint, may be the only proof of some segments.  All three are therefore considered, and an earlier one is
replaced only by a later one that proves it.
"""

from contextlib import suppress
from pathlib import Path

from bft.errors import VerificationFailed
from bft.journal.segments import NotKept
from bft.proofs.journal_roots import ProvenRoot, compare
from bft.storage.archive_files import Salvaged, Stretch
from bft.storage.archive_segments import ArchivedSegments
from bft_crypto.merkle import Edge


def salvage_stretches(archive: Path, found: Salvaged) -> list[Stretch]:
    """Return the ranges that can be proven, disjoint and in ascending order.

    Raises TwoHistories, or EnvironmentFailure if a file cannot be read.
    """
    candidates = [stretch for copy in found.copies for stretch in copy]
    signed = _under_checkpoint(archive, found, candidates)
    if signed is not None:
        candidates.append(signed)
    kept: list[Stretch] = []
    for stretch in sorted(candidates, key=lambda each: (each.end.size, not each.proof.steps)):
        _add(kept, stretch, ArchivedSegments(archive, found.epochs, [stretch]))
    return kept


def _add(kept: list[Stretch], stretch: Stretch, segments: ArchivedSegments) -> None:
    while kept and kept[-1].end.size >= stretch.start:
        earlier = kept[-1]
        proven = segments.edge_at(earlier.end.size)
        if proven is None:
            rest = _from_first_proven(stretch, segments, earlier.end.size + segments.interval)
            if rest is not None:
                kept.append(rest)
            return
        compare(proven[1], earlier.proof)
        kept.pop()
        if earlier.start <= stretch.start:
            stretch = stretch._replace(start=earlier.start, tiled=earlier.tiled)
    kept.append(stretch)


def _under_checkpoint(archive: Path, found: Salvaged, listed: list[Stretch]) -> Stretch | None:
    """Return the range that ends at the public checkpoint, if a segment or the hash file has the tree at that size."""
    checkpoint = found.checkpoint
    if checkpoint is None:
        return None
    unproven = ArchivedSegments(archive, found.epochs, [])
    edges = []
    with suppress(VerificationFailed):
        edges.append(unproven.unproven_head(checkpoint.size).after)
    with suppress(NotKept):
        edges.append(unproven.hashes.edge_at(checkpoint.size))
    end = next((each for each in edges if (each.size, each.root) == (checkpoint.size, checkpoint.root)), None)
    if end is None:
        return None
    stretch = Stretch(0, Edge(), end, ProvenRoot(checkpoint))
    if earlier := [each for each in listed if each.start < end.size]:
        nearest = max(earlier, key=lambda each: each.start)
        return stretch._replace(start=nearest.start, tiled=nearest.tiled)
    return _from_first_proven(stretch, ArchivedSegments(archive, found.epochs, [stretch]), 0)


def _from_first_proven(stretch: Stretch, segments: ArchivedSegments, since: int) -> Stretch | None:
    for start in range(since, stretch.end.size, segments.interval):
        with suppress(VerificationFailed):
            segments.head(start + 1)
            return stretch._replace(start=start)
    return None
