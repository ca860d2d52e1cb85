"""Only a timer that fires late, and not one that is set late, tells a replica that its process was paused."""

import inspect

from bft.consensus.timers import Deadlines

DISARMED = dict.fromkeys(inspect.getfullargspec(Deadlines.arm).kwonlyargs)


def test_a_deadline_that_is_set_in_the_past_is_due_now() -> None:
    deadlines = Deadlines()
    deadlines.arm(100, **DISARMED | {"request_ns": 10})
    assert deadlines.earliest_ns == 100


def test_a_timer_that_was_overdue_stays_overdue() -> None:
    deadlines = Deadlines()
    deadlines.arm(0, **DISARMED | {"request_ns": 10})
    deadlines.arm(100, **DISARMED | {"request_ns": 10})
    assert deadlines.earliest_ns == 10
