"""Rate limits for the warnings that unauthenticated peers can trigger."""

import pytest
from structlog.testing import capture_logs

from bft.replica.warning_log import CHANGES_MAX, REPEAT_S, WarningLog


@pytest.fixture
def clock(monkeypatch):
    now = [1000.0]
    monkeypatch.setattr("bft.replica.warning_log.time.monotonic", lambda: now[0])
    return now


def test_a_duplicate_warning_is_suppressed_until_it_changes_or_time_passes(clock):
    with capture_logs() as lines:
        warning_log = WarningLog()
        for reason in ("a", "a", "b", "b", "a"):
            warning_log.warn("host", "failed", reason=reason)
        clock[0] += REPEAT_S
        warning_log.warn("host", "failed", reason="a")
        warning_log.resolve("host")
        warning_log.warn("host", "failed", reason="a")
    assert [line["reason"] for line in lines] == ["a", "b", "a", "a", "a"]


def test_constantly_changing_warnings_from_one_host_are_rate_limited(clock):
    with capture_logs() as lines:
        warning_log = WarningLog()
        for number in range(1000):
            warning_log.warn("host", "failed", reason=number)
        warning_log.warn("another", "failed", reason=0)
        assert len(lines) == CHANGES_MAX + 1
        clock[0] += REPEAT_S
        warning_log.warn("host", "failed", reason="new")
    assert lines[-1]["reason"] == "new"


def test_warnings_from_many_different_hosts_are_rate_limited():
    warning_log = WarningLog()
    with capture_logs() as lines:
        for number in range(10_000):
            warning_log.warn(f"host {number}", "failed", host=number)
    assert len(lines) < 100
