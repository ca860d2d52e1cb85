"""A large frame is not queued behind its own copy, and is sent again once that could help."""

import time

import pytest

from bft.net.in_transit import LARGE_BYTES, PAUSE, InTransit

FRAME = bytes(LARGE_BYTES)
ALL = 1 << 40  # more bytes than were sent
MS = 1_000_000


@pytest.fixture
def clock(monkeypatch):
    now = [0]
    monkeypatch.setattr(time, "monotonic_ns", lambda: now[0])
    return now


def test_a_copy_is_refused_while_the_first_frame_waits_or_travels(clock):
    connection = InTransit()
    assert connection.takes(FRAME)
    assert not connection.takes(bytes(LARGE_BYTES)), "equal, and another object"
    connection.given([FRAME])
    connection.arrived(LARGE_BYTES // 2)
    clock[0] = 60_000 * MS
    assert not connection.takes(FRAME)


def test_a_copy_may_follow_after_a_pause_that_grows_with_the_transit_time(clock):
    connection = InTransit()
    connection.takes(FRAME)
    connection.given([FRAME])
    clock[0] = 100 * MS
    connection.arrived(ALL)
    clock[0] = (100 + PAUSE * 100) * MS - 1
    assert not connection.takes(FRAME)
    clock[0] += 1
    assert connection.takes(FRAME)


def test_a_frame_that_was_given_up_may_be_sent_again_at_once(clock):
    connection = InTransit()
    connection.takes(FRAME)
    connection.dropped(FRAME)
    assert connection.takes(FRAME)


def test_small_frames_and_other_large_ones_always_go(clock):
    connection = InTransit()
    assert all(connection.takes(frame) for frame in (b"vote", b"vote", FRAME, FRAME + b"x"))


def test_the_memory_of_frames_that_arrived_is_bounded(clock):
    connection = InTransit()
    for number in range(1000):
        frame = FRAME + number.to_bytes(2, "big")
        connection.takes(frame)
        connection.given([frame])
        connection.arrived(ALL)
    assert not connection.frames
    assert len(connection._throttled_until_ns) < 1000
