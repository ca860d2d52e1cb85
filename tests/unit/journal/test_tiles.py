"""Tiles are named and filled as `tlog-tiles` says."""

from collections.abc import Iterator

import pytest

from bft.journal.hashes import HashTree, Run
from bft.journal.tiles import BUNDLES, WIDTH, Tile, index_path
from bft.ops.journal.archive.tiles import Content, known_hashes, lower_tiles, upper_tiles
from bft.sim.machine.journal import MemoryHashes
from bft_crypto import merkle
from bft_crypto.merkle import Edge

LEAVES = [b"%d" % number for number in range(70_000)]


def tiles(size: int) -> Iterator[Content]:
    batches = range(1, size + 1)
    yield from lower_tiles(batches, lambda number: LEAVES[:size][number * WIDTH :][:WIDTH])
    tree = HashTree(MemoryHashes(), WIDTH)
    tree.add(Run(Edge(), WIDTH, tuple([merkle.root(LEAVES[at : at + WIDTH]) for at in range(0, size - 255, WIDTH)])))
    for tile in upper_tiles(batches, size):
        yield known_hashes(tile, tree)


def test_tile_paths_match_the_specification():
    assert [index_path(number) for number in (0, 999, 1000, 1234067)] == ["000", "999", "x001/000", "x001/x234/067"]
    assert Tile(1, 1, 17).path == "tile/1/001.p/17"
    assert Tile(BUNDLES, 1000).path == "tile/entries/x001/000"


def test_the_tiles_for_70000_leaves_match_the_example_in_the_specification():
    made = {tile: tile.join(items) for tile, items in tiles(70_000)}
    full = [Tile(level, number) for level in (BUNDLES, 0) for number in range(273)]
    assert set(made) == {*full, Tile(BUNDLES, 273, 112), Tile(0, 273, 112), Tile(1, 0), Tile(1, 1, 17), Tile(2, 0, 1)}
    assert made[Tile(2, 0, 1)] == merkle.root(LEAVES[:65536])
    assert made[Tile(1, 1, 17)][-32:] == merkle.root(LEAVES[272 * 256 : 273 * 256])
    assert made[Tile(BUNDLES, 0)].startswith(b"\0\x010\0\x011")


@pytest.mark.parametrize("interval", [8, 100, 128, 768])
@pytest.mark.parametrize("tile", [Tile(0, 3, 255), Tile(1, 0, 40)])
def test_partial_tile_widths_correspond_exactly_to_checkpoints(interval, tile):
    at_checkpoints = [Tile.last(tile.level, size) for size in range(0, 20_000, interval)]
    widths = {each.width for each in at_checkpoints if each.number == tile.number and 0 < each.width <= tile.width}
    assert tile.widths_at_checkpoints(interval) == sorted(widths)
