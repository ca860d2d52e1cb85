"""How long the client waits before a retransmission."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft.client._retry import Backoff, RetryPolicy, RoundTrip


def test_the_retransmission_timeout_follows_the_measured_round_trips():
    round_trip = RoundTrip()
    for _ in range(50):
        round_trip.observe(0.5)
    slow = round_trip.timeout
    assert 0.75 <= slow < 0.8
    for _ in range(50):
        round_trip.observe(0.001)
    assert round_trip.timeout < slow


@given(st.floats(0, 3.5), st.floats(0, 0.24))
def test_the_timeout_keeps_a_margin_after_many_identical_round_trips(usual, hiccup):
    """RFC 6298 §2.3: RTO = SRTT + max(G, 4 RTTVAR); without G, identical samples shrink the margin to zero."""
    round_trip = RoundTrip()
    for _ in range(200):
        round_trip.observe(usual)
    assert round_trip.timeout > usual + hiccup


@given(st.lists(st.floats(0, 1000), min_size=1))
def test_the_retransmission_timeout_has_a_floor_and_a_ceiling(samples):
    round_trip = RoundTrip()
    for sample in samples:
        round_trip.observe(sample)
    assert 0.25 <= round_trip.timeout <= 4.0


def test_delays_double_up_to_the_ceiling_and_start_again_after_a_reset():
    backoff = Backoff(1.0, 3.0, lambda delay: delay)
    assert [backoff.next() for _ in range(4)] == [1.0, 2.0, 3.0, 3.0]
    backoff.reset()
    assert backoff.next() == 1.0


def test_default_jitter_is_at_most_a_quarter_of_the_delay():
    delays = [RetryPolicy().spread(1.0) for _ in range(200)]
    assert 0.75 <= min(delays) < max(delays) <= 1.25


def test_the_amount_of_jitter_is_configurable():
    policy = RetryPolicy(jitter=0.5)
    assert all(1.0 <= policy.spread(2.0) <= 3.0 for _ in range(200))
    assert RetryPolicy(jitter=0).spread(2.0) == 2.0


@pytest.mark.parametrize("wrong", [{"first_s": 0}, {"ceiling_s": 0}, {"jitter": 1}, {"jitter": -0.1}])
def test_an_invalid_retry_policy_is_rejected(wrong):
    with pytest.raises(ValueError, match="must be"):
        RetryPolicy(**wrong)
