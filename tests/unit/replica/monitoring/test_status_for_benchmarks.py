"""The fields of the status that the benchmark reads are bounded, even if the replica lies."""

import threading

import pytest
from msgspec import to_builtins

from bft.common.config.status import VIEW_EVENTS_MAX
from bft.consensus.effects import ViewEntered
from bft.ops.status.replica_status import read_status
from bft.replica.monitoring.observations import Observations
from bft.replica.monitoring.status import own_usage
from bft.replica.monitoring.timeline import Timeline
from tests.helpers.status.reports import document


def test_only_the_latest_view_events_are_kept():
    observations = Observations(Timeline())
    for view in range(VIEW_EVENTS_MAX + 1):
        observations.note(ViewEntered(view, 0), in_view=view)
    assert [event.view for event in observations.view_events] == list(range(1, VIEW_EVENTS_MAX + 1))


def test_the_usage_and_the_time_of_evidence_reach_the_reader():
    fields = {"usage": to_builtins(own_usage()), "evidence": [{"accused": 1, "frame": "", "time": 5.5}]}
    status = read_status(document(0) | fields, n=7)
    assert status.evidence[0].time == 5.5
    assert status.usage is not None
    assert str(threading.get_native_id()) in status.usage.threads_cpu_us


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("misbehaviour", {"anything": {}}),
        ("misbehaviour", {"votes": {"altered": -1}}),
        ("evidence", [{"accused": 1, "frame": "", "time": float("nan")}]),
        ("view_events", [{"time": 1, "view": 1, "is_entered": True}] * (VIEW_EVENTS_MAX + 1)),
    ],
)
def test_an_impossible_value_is_rejected(field, value):
    with pytest.raises(ValueError, match=field):
        read_status(document(0) | {field: value}, n=7)
