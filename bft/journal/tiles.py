"""The journal's tree as static files (C2SP `tlog-tiles`): tiles of 256 hashes, and bundles of 256 entries."""

from typing import Final, NamedTuple, Self

from bft.journal.entries import ENTRY_BYTES_MAX
from bft_crypto.digests import DIGEST_SIZE

WIDTH: Final = 256
BUNDLES: Final = -1  # the pseudo-level of entry bundles
_LENGTH_BYTES: Final = 2
TILE_BYTES_MAX: Final = WIDTH * (_LENGTH_BYTES + ENTRY_BYTES_MAX)
HEIGHT: Final = 8


def index_path(index: int) -> str:
    """Convert an index to a path with at most 1,000 numbers per directory.  1234067 becomes `x001/x234/067`."""
    *directories, name = f"{index:,}".split(",")
    return "".join([f"x{each:0>3}/" for each in directories]) + f"{name:0>3}"


class Tile(NamedTuple):
    """The coordinates that identify a tile of hashes or a bundle of entries."""

    level: int
    number: int
    width: int = WIDTH

    @classmethod
    def last(cls, level: int, size: int) -> Self:
        """Return the partial tile at `level` in a tree of `size` leaves.  Its width is 0 if the level has none."""
        return cls(level, *divmod(size >> HEIGHT * max(level, 0), WIDTH))

    @property
    def span(self) -> int:
        """The number of leaves under each of the tile's hashes."""
        return 1 << HEIGHT * max(self.level, 0)

    @property
    def start(self) -> int:
        """The number of leaves before the tile."""
        return self.number * WIDTH * self.span

    def widths_at_checkpoints(self, interval: int) -> list[int]:
        """Return the widths that this tile has at checkpoints, up to its current width.

        For a full tile, only the full width is returned.
        """
        if self.width == WIDTH:
            return [WIDTH]
        return [each for each in range(1, self.width + 1) if -(self.start + each * self.span) % interval < self.span]

    @property
    def full(self) -> Tile:
        return Tile(self.level, self.number)

    @property
    def path(self) -> str:
        level = "entries" if self.level == BUNDLES else self.level
        path = f"tile/{level}/{index_path(self.number)}"
        if self.width < WIDTH:
            path += f".p/{self.width}"
        return path

    def split(self, content: bytes) -> list[bytes]:
        """Split the untrusted contents of the tile's file into at most `width` hashes or entries."""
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
        """Build the contents of the tile's file from the first `width` hashes or entries in `items`."""
        if self.level != BUNDLES:
            return b"".join(items[: self.width])
        return b"".join([len(leaf).to_bytes(_LENGTH_BYTES) + leaf for leaf in items[: self.width]])
