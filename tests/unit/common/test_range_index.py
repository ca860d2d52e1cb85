"""The index finds exactly the ranges that contain a key, and looking up a key outside them is cheap."""

import random

import pytest

from bft.common import range_index
from bft.common.range_index import RangeIndex


@pytest.mark.parametrize("seed", range(10))
def test_the_index_agrees_with_a_linear_scan(seed, monkeypatch):
    monkeypatch.setattr(range_index, "_BLOCK_MAX", 8)
    chance, keys = random.Random(seed), [b"", *(b"%d" % number for number in range(60)), b"\xff" * 4096]
    index: RangeIndex[int] = RangeIndex()
    ranges: dict[int, tuple[bytes, bytes | None]] = {}
    for step in range(1200):
        if ranges and chance.random() < (0.3 if step % 400 < 200 else 0.8):
            index.remove(item := chance.choice(list(ranges)))
            del ranges[item]
        else:
            start = chance.choice(keys)
            ranges[step] = start, chance.choice([*[start + b"\0", start + b"9"] * 9, chance.choice(keys), None])
            index.add(step, *ranges[step])
        key = chance.choice(keys)
        holding = [item for item, (start, end) in ranges.items() if start <= key and (end is None or key < end)]
        assert (sorted(index.holding(key)), len(index)) == (holding, len(ranges))


class Counted(bytes):
    """A key that counts how often it is compared."""

    comparisons = 0

    def _below(self, other: bytes) -> bool:
        self.comparisons += 1
        return bytes(self) < other

    __lt__ = _below

    def __ge__(self, other: bytes) -> bool:
        return not self._below(other)


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_lookup_among_ten_thousand_ranges_needs_few_comparisons(is_nested):
    index: RangeIndex[bytes] = RangeIndex()
    for side in (b"a", b"c"):
        for number in range(5000):
            start = b"%s%05d" % (side, number)
            index.add(start, start, b"%s%05d" % (side, 10_000 - number) if is_nested else start + b"\0")
    assert not index.holding(key := Counted(b"b"))
    assert 0 < key.comparisons < 20
