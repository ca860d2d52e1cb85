"""When the copier requests a checkpoint, and what it reports as its lag."""

from bft.ops.copy.copier import Lag


def current_at_100() -> Lag:
    lag = Lag(wait_s=60)
    lag.on_observed(128, asked_at=100)
    lag.on_copied(128)
    return lag


def test_no_checkpoint_is_requested_on_an_idle_cluster():
    assert not current_at_100().needs_checkpoint(1000)


def test_a_checkpoint_is_requested_once_a_batch_has_waited():
    lag = current_at_100()
    lag.on_observed(129, asked_at=102)
    assert not lag.needs_checkpoint(159)
    assert lag.needs_checkpoint(160)


def test_unsuccessful_checkpoint_requests_are_spaced_out():
    lag = current_at_100()
    lag.on_observed(129, asked_at=102)
    lag.on_checkpoint_requested(160)
    assert not lag.needs_checkpoint(174)
    assert lag.needs_checkpoint(175)


def test_lag_is_measured_from_the_last_observation_that_was_fully_copied():
    lag = current_at_100()
    lag.on_observed(250, asked_at=102)
    lag.on_observed(257, asked_at=104)
    lag.on_copied(256)
    assert lag.current_at == 102
