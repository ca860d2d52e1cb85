"""Recovering the ranges of an archive whose metadata files are damaged or out of step with each other.

The files can be out of step if, for example, the archive was copied during a sync.  Either list of ranges, or the
public checkpoint, may be the only proof of some segments.  All three are therefore considered, and an earlier one is
replaced only by a later one that proves it.
"""

from contextlib import suppress
from pathlib import Path

from bft.common.proofs.journal_roots import ProvenRoot, compare
from bft.errors import VerificationFailed
from bft.journal.segments import NotKept
from bft.ops.journal.archive.files import ProvenRange, Salvaged
from bft.ops.journal.archive.segments import ArchivedSegments
from bft_crypto.merkle import Edge


def salvage_ranges(archive: Path, found: Salvaged) -> list[ProvenRange]:
    """Return the ranges that can be proven, disjoint and in ascending order.

    Raises TwoHistories, or EnvironmentFailure if a file cannot be read.
    """
    candidates = [proven_range for copy in found.copies for proven_range in copy]
    signed = _under_checkpoint(archive, found, candidates)
    if signed is not None:
        candidates.append(signed)
    kept: list[ProvenRange] = []
    for proven_range in sorted(candidates, key=lambda each: (each.end.size, not each.proof.steps)):
        _add(kept, proven_range, ArchivedSegments(archive, found.epochs, [proven_range]))
    return kept


def _add(kept: list[ProvenRange], proven_range: ProvenRange, segments: ArchivedSegments) -> None:
    while kept and kept[-1].end.size >= proven_range.start:
        earlier = kept[-1]
        proven = segments.edge_at(earlier.end.size)
        if proven is None:
            rest = _from_first_proven(proven_range, segments, earlier.end.size + segments.interval)
            if rest is not None:
                kept.append(rest)
            return
        compare(proven[1], earlier.proof)
        kept.pop()
        if earlier.start <= proven_range.start:
            proven_range = proven_range._replace(start=earlier.start, tiled=earlier.tiled)
    kept.append(proven_range)


def _under_checkpoint(archive: Path, found: Salvaged, listed: list[ProvenRange]) -> ProvenRange | None:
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
    proven_range = ProvenRange(0, Edge(), end, ProvenRoot(checkpoint))
    if earlier := [each for each in listed if each.start < end.size]:
        nearest = max(earlier, key=lambda each: each.start)
        return proven_range._replace(start=nearest.start, tiled=nearest.tiled)
    return _from_first_proven(proven_range, ArchivedSegments(archive, found.epochs, [proven_range]), 0)


def _from_first_proven(proven_range: ProvenRange, segments: ArchivedSegments, since: int) -> ProvenRange | None:
    for start in range(since, proven_range.end.size, segments.interval):
        with suppress(VerificationFailed):
            segments.head(start + 1)
            return proven_range._replace(start=start)
    return None
