"""The journal's tree as static files (C2SP `tlog-tiles`): tiles of 256 hashes, and bundles of 256 entries."""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple, Self

from bft.journal.entries import ENTRY_BYTES_MAX
from bft_crypto import merkle
from bft_crypto.digests import DIGEST_SIZE
from bft_crypto.merkle import Edge

WIDTH: Final = 256
BUNDLES: Final = -1  # in place of a level
_LENGTH_BYTES: Final = 2
TILE_BYTES_MAX: Final = WIDTH * (_LENGTH_BYTES + ENTRY_BYTES_MAX)
_HEIGHT: Final = 8
_LEVELS: Final = 8  # enough for any size of 64 bits


def index_path(index: int) -> str:
    """A number as a path with at most a thousand numbers in each directory: 1234067 is `x001/x234/067`."""
    *directories, name = f"{index:,}".split(",")
    return "".join([f"x{each:0>3}/" for each in directories]) + f"{name:0>3}"


class Tile(NamedTuple):
    """The name of a tile or a bundle."""

    level: int
    number: int
    width: int = WIDTH

    @classmethod
    def last(cls, level: int, size: int) -> Self:
        """The partial tile of a tree; its width is 0 if the level has none."""
        return cls(level, *divmod(size >> _HEIGHT * max(level, 0), WIDTH))

    @property
    def start(self) -> int:
        """The number of leaves before the tile."""
        return self.number * WIDTH << _HEIGHT * max(self.level, 0)

    @property
    def full(self) -> "Tile":
        return Tile(self.level, self.number)

    @property
    def path(self) -> str:
        level = "entries" if self.level == BUNDLES else self.level
        return f"tile/{level}/{index_path(self.number)}" + (f".p/{self.width}" if self.width < WIDTH else "")

    def split(self, content: bytes) -> list[bytes]:
        """The hashes or entries in any bytes, up to the tile's width."""
        if self.level != BUNDLES:
            return [content[at : at + DIGEST_SIZE] for at in range(0, len(content), DIGEST_SIZE)][: self.width]
        leaves: list[bytes] = []
        at = 0
        while at < len(content) and len(leaves) < self.width:
            start = at + _LENGTH_BYTES
            at = start + int.from_bytes(content[at:start])
            leaves.append(content[start:at])
        return leaves

    def join(self, items: list[bytes]) -> bytes:
        """The file with the first of these hashes or entries."""
        if self.level != BUNDLES:
            return b"".join(items[: self.width])
        return b"".join([len(leaf).to_bytes(_LENGTH_BYTES) + leaf for leaf in items[: self.width]])


class Tiler:
    """Makes the tiles of the leaves after the first `size`.  A tile that needs an earlier leaf is never made."""

    def __init__(self, size: int) -> None:
        self.size = size
        self._open: dict[int, list[bytes]] = {level: [] for level in range(BUNDLES, _LEVELS)}

    @classmethod
    def resume(cls, start: int, end: Edge, read: Callable[[Tile], bytes]) -> Self | None:
        """The tiler that began at `start` and has reached `end`, from its partial tiles; None if one is wrong."""
        tiler = cls(end.size)
        for level in tiler._open:
            if (tile := Tile.last(level, end.size)).width and tile.start >= start:
                items = tiler._open[level] = tile.split(read(tile))
                hashes = list(map(merkle.leaf_hash, items)) if level == BUNDLES else items
                if len(b"".join(hashes)) != tile.width * DIGEST_SIZE or not _is_on_edge(tile, hashes, end):
                    return None
        return tiler

    def add(self, leaf: bytes) -> list[tuple[Tile, list[bytes]]]:
        """Take the next leaf, and return the tiles that it completes."""
        self.size += 1
        self._open[BUNDLES].append(leaf)
        self._open[0].append(merkle.leaf_hash(leaf))
        made = []
        for level in self._open:
            if (following := Tile.last(level, self.size)).width:
                break
            items, self._open[level] = self._open[level], []
            if len(items) == WIDTH:
                made.append((Tile(level, following.number - 1), items))
                if level != BUNDLES:
                    self._open[level + 1].append(merkle.root_above(items))
        return made

    def partial(self) -> Iterator[tuple[Tile, list[bytes]]]:
        """The partial tiles of the present size."""
        for level, items in self._open.items():
            if 0 < len(items) == (tile := Tile.last(level, self.size)).width:
                yield tile, items


def _is_on_edge(tile: Tile, hashes: list[bytes], edge: Edge) -> bool:
    """Each set bit of a partial tile's width is a full subtree of the edge."""
    roots, at = [], 0
    while at < tile.width:
        count = 1 << (tile.width - at).bit_length() - 1
        roots.append(merkle.root_above(hashes[at : at + count]))
        at += count
    return tuple(roots) == edge.hashes[tile.start.bit_count() :][: len(roots)]
