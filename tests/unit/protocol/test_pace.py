"""A state transfer asks each peer for as much as that peer's route carries."""

from bft.protocol.pace import Pace
from bft.protocol.parameters import MS

SMALL_BYTES = 32 << 10
LARGE_BYTES = 1 << 20


def transfer(pace: Pace, *, round_trip_ns: int) -> int:
    """Answer twenty queries on a link of 100 MB/s, and return the size of the last one."""
    size = 0
    for _ in range(20):
        size = min(max(pace.bytes_max, SMALL_BYTES), LARGE_BYTES)
        pace.on_answer(size, round_trip_ns + 10 * size, is_whole=True, aim_ns=500 * MS, is_small=size == SMALL_BYTES)
    return size


def test_queries_become_large_again_after_the_round_trip_has_become_longer():
    pace = Pace()
    assert transfer(pace, round_trip_ns=MS) == LARGE_BYTES
    assert transfer(pace, round_trip_ns=800 * MS) == LARGE_BYTES
