"""Tiles are named and filled as `tlog-tiles` says."""

import pytest

from bft.journal.tiles import BUNDLES, Tile, Tiler, index_path
from bft_crypto import merkle
from bft_crypto.merkle import Edge

LEAVES = [b"%d" % number for number in range(70_000)]


def tiles(start: int, end: int, tiler: Tiler | None = None) -> dict[Tile, bytes]:
    tiler = tiler or Tiler(start)
    made = [tile for leaf in LEAVES[start:end] for tile in tiler.add(leaf)]
    return {tile: tile.join(items) for tile, items in [*made, *tiler.partial()]}


def edge_at(size: int) -> Edge:
    edge = Edge()
    for leaf in LEAVES[:size]:
        edge = edge.extended(leaf)
    return edge


def test_paths_are_those_of_the_specification():
    assert [index_path(number) for number in (0, 999, 1000, 1234067)] == ["000", "999", "x001/000", "x001/x234/067"]
    assert Tile(1, 1, 17).path == "tile/1/001.p/17"
    assert Tile(BUNDLES, 1000).path == "tile/entries/x001/000"


def test_a_tree_of_70000_leaves_has_the_tiles_of_the_specifications_example():
    made = tiles(0, 70_000)
    full = [Tile(level, number) for level in (BUNDLES, 0) for number in range(273)]
    assert set(made) == {*full, Tile(BUNDLES, 273, 112), Tile(0, 273, 112), Tile(1, 0), Tile(1, 1, 17), Tile(2, 0, 1)}
    assert made[Tile(2, 0, 1)] == merkle.root(LEAVES[:65536])
    assert made[Tile(1, 1, 17)][-32:] == merkle.root(LEAVES[272 * 256 : 273 * 256])
    assert made[Tile(BUNDLES, 0)].startswith(b"\0\x010\0\x011")


@pytest.mark.parametrize("start", [100, 256, 65_500])
def test_after_a_gap_exactly_those_tiles_are_made_that_begin_after_it(start):
    assert tiles(start, 66_100) == {tile: data for tile, data in tiles(0, 66_100).items() if tile.start >= start}


@pytest.mark.parametrize(("start", "stop"), [(0, 100), (0, 256), (0, 900), (100, 200), (100, 900)])
def test_a_resumed_tiler_makes_the_same_tiles(start, stop):
    before = tiles(start, stop)
    resumed = Tiler.resume(start, edge_at(stop), before.__getitem__)
    assert resumed is not None
    assert (before | tiles(stop, 1100, resumed)).items() >= tiles(start, 1100).items()


@pytest.mark.parametrize("level", [BUNDLES, 0, 1])
@pytest.mark.parametrize("damage", [lambda data: data[:-1] + b"!", lambda data: data[:-1], lambda _: b""])
def test_a_tiler_does_not_resume_from_a_damaged_tile(level, damage):
    before = tiles(0, 900)
    before[Tile.last(level, 900)] = damage(before[Tile.last(level, 900)])
    assert Tiler.resume(0, edge_at(900), before.__getitem__) is None
