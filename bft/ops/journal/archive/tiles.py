"""Building the tiles that an archive publishes from verified entries and hashes."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count

from bft.errors import VerificationFailed
from bft.journal.hashes import HashTree
from bft.journal.segments import NotKept
from bft.journal.tiles import BUNDLES, WIDTH, Tile
from bft.ops.journal.archive.segments import ArchivedSegments
from bft_crypto import merkle

type Content = tuple[Tile, list[bytes]]  # a tile at the greatest width that can be built, and its hashes or entries


def lower_tiles(batches: range, leaves_of: Callable[[int], list[bytes]]) -> Iterator[Content]:
    """Yield the bundles and level-0 tiles that overlap `batches`.  `leaves_of` maps a bundle number to its entries."""
    for number in range((batches.start - 1) // WIDTH, (batches.stop - 2) // WIDTH + 1):
        if leaves := leaves_of(number):
            yield Tile(BUNDLES, number, len(leaves)), leaves
            yield Tile(0, number, len(leaves)), list(map(merkle.leaf_hash, leaves))


def proven_leaves(segments: ArchivedSegments, number: int) -> list[bytes]:
    """Return the leading entries of a bundle, stopping at the first one that the archive cannot prove."""
    start = number * WIDTH
    leaves: list[bytes] = []
    with suppress(VerificationFailed):
        while len(leaves) < WIDTH:
            seq = start + len(leaves) + 1
            head, _ = segments.head(seq)
            leaves += head.leaves[seq - head.first :]
    return leaves[:WIDTH]


def upper_tiles(batches: range, size: int) -> Iterator[Tile]:
    """Yield the tiles at level 1 and higher that cover any of `batches`, with their widths in a tree of `size`."""
    for level in count(1):
        span = Tile(level, 0).span
        if size < span:
            return
        for number in range((batches.start - 1) // span // WIDTH, (batches.stop - 2) // span // WIDTH + 1):
            if width := min(WIDTH, size // span - number * WIDTH):
                yield Tile(level, number, width)


def known_hashes(tile: Tile, tree: HashTree) -> Content:
    """Return the leading hashes of an upper tile, stopping at the first one that is missing from the tree."""
    hashes: list[bytes] = []
    with suppress(NotKept):
        while len(hashes) < tile.width:
            hashes.append(tree.node(tile.start + len(hashes) * tile.span, tile.span))
    return tile._replace(width=len(hashes)), hashes
