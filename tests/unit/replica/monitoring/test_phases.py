"""Which batches are timed, and what the medians of their phases say."""

import pytest

from bft.consensus.effects import Accepted
from bft.replica.monitoring.phases import TIMED_EVERY_NS, Phase, Phases
from tests.helpers.consensus.stage import Stage

STAGE = Stage(n=4, me=1)
PAUSE_US = TIMED_EVERY_NS // 1000


class Clocked:
    """Phases, and a clock in microseconds that the test sets."""

    def __init__(self) -> None:
        self.phases = Phases()
        self.now_us = 0

    def accept(self, seq: int, *, at_us: int, view: int = 0) -> None:
        self.now_us = at_us
        self.phases.saw(Accepted(STAGE.proposal(seq=seq, view=view, batch=STAGE.batch(seq)), None))

    def finish(self, seq: int, *, at_us: int) -> None:
        self.now_us = at_us
        self.phases.passed(seq, Phase.REPLIED)


@pytest.fixture
def clocked(monkeypatch) -> Clocked:
    clocked = Clocked()
    monkeypatch.setattr("time.monotonic_ns", lambda: 1000 * clocked.now_us)
    return clocked


def test_a_completed_batch_reports_the_duration_of_each_phase(clocked):
    clocked.accept(5, at_us=0)
    for phase, at_us in zip(list(Phase)[1:], (300, 400, 450, 1000), strict=True):
        assert clocked.phases.medians_us() == {}
        clocked.now_us = at_us
        clocked.phases.passed(5, phase)
    assert clocked.phases.medians_us() == {"prepared": 300, "committed": 100, "executed": 50, "replied": 550}


def test_skipped_phases_are_recorded_with_zero_duration(clocked):
    clocked.accept(5, at_us=0)
    clocked.finish(5, at_us=300)
    assert clocked.phases.medians_us() == {"prepared": 300, "committed": 0, "executed": 0, "replied": 0}


def test_a_batch_shortly_after_a_timed_batch_is_not_timed(clocked):
    clocked.accept(5, at_us=0)
    clocked.finish(5, at_us=300)
    clocked.accept(6, at_us=400)
    assert not clocked.phases.timed
    clocked.accept(7, at_us=PAUSE_US)
    assert clocked.phases.timed == 7


def test_a_slow_batch_is_timed_to_its_end_although_others_follow(clocked):
    clocked.accept(5, at_us=0)
    clocked.accept(6, at_us=2 * PAUSE_US)
    clocked.finish(5, at_us=3 * PAUSE_US)
    assert clocked.phases.medians_us()["prepared"] == 3 * PAUSE_US


def test_timing_restarts_when_a_new_view_proposes_the_batch_again(clocked):
    clocked.accept(5, at_us=0)
    clocked.accept(5, at_us=1000, view=1)
    clocked.finish(5, at_us=1300)
    assert clocked.phases.medians_us()["prepared"] == 300


def test_timing_continues_when_state_transfer_skips_the_timed_batch(clocked):
    clocked.accept(5, at_us=0)
    clocked.finish(129, at_us=PAUSE_US)
    clocked.accept(130, at_us=PAUSE_US)
    clocked.finish(130, at_us=PAUSE_US + 300)
    assert clocked.phases.medians_us()["prepared"] == 300
