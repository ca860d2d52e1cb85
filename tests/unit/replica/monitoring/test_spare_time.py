"""A thread's spare time is derived from its CPU time."""

import time

import pytest

from bft.replica.monitoring.spare_time import SPARE_NS, SPARE_WHEN_LIGHT_NS, SpareTime

MS = 1_000_000


@pytest.fixture
def clock(monkeypatch):
    """The wall-clock time and the thread's CPU time, in ns."""
    now = {"wall": 0, "thread": 0}
    monkeypatch.setattr(time, "monotonic_ns", lambda: now["wall"])
    monkeypatch.setattr(time, "thread_time_ns", lambda: now["thread"])
    return now


def test_a_lightly_loaded_thread_may_wait_for_a_slow_disk(clock):
    spare_time = SpareTime()
    clock.update(wall=150 * MS, thread=70 * MS)
    assert spare_time.expected_ns() == SPARE_WHEN_LIGHT_NS


def test_a_busy_thread_waits_only_for_a_fast_disk(clock):
    spare_time = SpareTime()
    clock.update(wall=150 * MS, thread=80 * MS)
    assert spare_time.expected_ns() == SPARE_NS


def test_spare_time_depends_only_on_the_latest_period(clock):
    spare_time = SpareTime()
    clock.update(wall=1000 * MS, thread=900 * MS)
    assert spare_time.expected_ns() == SPARE_NS
    clock.update(wall=1050 * MS, thread=901 * MS)
    assert spare_time.expected_ns() == SPARE_NS  # too soon to tell
    clock.update(wall=1100 * MS, thread=902 * MS)
    assert spare_time.expected_ns() == SPARE_WHEN_LIGHT_NS
