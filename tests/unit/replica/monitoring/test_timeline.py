"""A replica's samples of the last ten minutes."""

from types import SimpleNamespace

import pytest

from bft.protocol.parameters import MS, SECOND
from bft.protocol.samples import Sample
from bft.replica.monitoring import timeline
from bft.replica.monitoring.timeline import Timeline

STANDING = (0, 1, (3,), ())


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """Both clocks show `seconds`."""
    fake = SimpleNamespace(seconds=0)
    fake.time, fake.monotonic_ns = lambda: fake.seconds, lambda: int(fake.seconds * SECOND)
    monkeypatch.setattr(timeline, "time", fake)
    return fake


def sampled(kept: Timeline, clock: SimpleNamespace, *seconds: float) -> list[Sample]:
    for clock.seconds in seconds:
        kept.take_sample(STANDING)
    return list(kept.samples)


def test_a_sample_covers_only_its_own_interval(clock):
    kept = Timeline()
    kept.on_executed(30, 9 * MS)
    kept.on_executed(10, 1 * MS)
    assert sampled(kept, clock, 2, 4) == [Sample(2, 20, 5000, 9000, *STANDING), Sample(4, 0, 0, 0, *STANDING)]


def test_a_timer_that_fires_twice_in_one_interval_produces_one_sample(clock):
    assert [sample.time for sample in sampled(Timeline(), clock, 1.999, 2.001, 4.3)] == [2, 4]


def test_a_pause_does_not_look_like_a_peak_of_throughput(clock):
    kept = Timeline()
    kept.on_executed(100, MS)
    assert [sample.throughput for sample in sampled(kept, clock, 10)] == [10]


def test_a_replica_keeps_ten_minutes_of_samples(clock):
    samples = sampled(Timeline(), clock, *range(2, 1002, 2))
    assert [sample.time for sample in samples] == list(range(402, 1002, 2))
