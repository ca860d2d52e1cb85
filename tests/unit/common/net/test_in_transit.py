"""A large frame is not queued while a copy is in transit, and is resent only when that could help."""

from bft.common.net.in_transit import LARGE_BYTES, PAUSE, REMEMBERED_MAX, InTransit
from bft.protocol.parameters import MS

FRAME = bytes(LARGE_BYTES)


def test_a_duplicate_frame_is_dropped_while_the_original_is_in_transit():
    connection = InTransit()
    assert connection.takes(FRAME, 100, 0)
    connection.arrived(99, 0)
    assert not connection.takes(bytes(LARGE_BYTES), 200, 60_000 * MS), "equal, and another object"
    assert connection.takes(FRAME + b"x", 200, 0)


def test_a_frame_may_be_resent_after_a_pause_proportional_to_its_transit_time():
    connection = InTransit()
    connection.takes(FRAME, 100, 0)
    connection.arrived(100, 100 * MS)
    assert not connection.takes(FRAME, 200, (100 + PAUSE * 100) * MS - 1)
    assert connection.takes(FRAME, 200, (100 + PAUSE * 100) * MS)


def test_only_the_most_recently_delivered_frames_are_remembered():
    connection = InTransit()
    for number in range(REMEMBERED_MAX + 1):
        connection.takes(FRAME + bytes([number]), number, 0)
    connection.arrived(REMEMBERED_MAX, MS)
    assert [connection.takes(FRAME + bytes([number]), 1000, MS) for number in (0, 1)] == [True, False]
