"""The dashboard's figures, from replicas that may lie, restart or die."""

import json
import time
from collections.abc import Iterable
from typing import Any

import pytest

from bft.ops.dashboard.figures import Figures
from bft.ops.status.observation import Observation
from bft.ops.status.replica_status import read_status
from bft.protocol.samples import SAMPLES_MAX, Sample
from tests.helpers.status.reports import down, up

NOW = 1001
PROPOSAL = {"digest": "ab" * 32, "kind": "policy", "proposer": "south", "approvals": ["south"], "until": 5000}


@pytest.fixture(autouse=True)
def _clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "time", lambda: NOW)


def sample(at: int, size: int = 100, **changes: Any) -> Sample:
    return Sample(
        time=at,
        throughput=size,
        mean_latency_us=size,
        longest_latency_us=size,
        epoch=0,
        view=0,
        disconnected=(),
        accused=(),
    )._replace(**changes)


def telling(replica: int, history: Iterable[Sample] = (), **parts: Any) -> Observation:
    return up(replica, **{"time": NOW, "history": list(history)} | parts)


def events(observations: list[Observation]) -> list[tuple[int, str]]:
    return [(event["time"], event["text"]) for event in Figures().update(observations)["events"]]


@pytest.mark.parametrize(("f", "dead"), [(1, 0), (1, 1), (2, 0), (2, 2)])
@pytest.mark.parametrize("lie", [0, 1 << 32])
def test_f_liars_move_no_figure_outside_the_range_of_the_correct_replicas(f, dead, lie):
    def reporting(replica: int, size: int, *, repeats: int = 1) -> Observation:
        return telling(replica, [sample(1000, size)] * repeats, store={"bytes": size, "bytes_max": size})

    n = 3 * f + 1
    liars = [reporting(replica, lie, repeats=n) for replica in range(f)]
    correct = [reporting(replica, 100 + replica) for replica in range(f, n - dead)]
    shown = Figures().update([*liars, *correct, *map(down, range(n - dead, n))])
    (point,), store = shown["points"], shown["store"]
    figures = [point["throughput"], point["mean_latency_us"], point["longest_latency_us"]]
    assert all(100 + f <= figure < 100 + n - dead for figure in (*figures, store["bytes"], store["bytes_max"]))
    assert point["confirmed"]
    assert store["confirmed"]


@pytest.mark.parametrize("clock", [0, 1 << 32])
def test_a_lying_replica_can_neither_add_nor_hide_dashboard_data(clock):
    correct = [telling(replica, [sample(998), sample(1000)], proposals=[]) for replica in range(4)]
    lies = [sample(at, view=at, epoch=at, disconnected=(1, 1), accused=(2, 2)) for at in range(800, 1200, 2)]
    liar = telling(3, lies, time=clock, proposals=[PROPOSAL] * 2)
    assert Figures().update([*correct[:3], liar]) == Figures().update(correct)


def test_the_reports_of_two_survivors_are_shown_as_unconfirmed():
    shown = Figures().update([telling(0, [sample(1000)]), telling(1, [sample(1000, 1 << 32)]), down(2), down(3)])
    assert [(point["throughput"], point["confirmed"]) for point in shown["points"]] == [(100, False)]


def test_a_running_dashboard_keeps_the_points_of_dead_replicas_for_ten_minutes(monkeypatch):
    figures, dead = Figures(), [down(replica) for replica in range(4)]
    before = figures.update([telling(replica, [sample(1000)]) for replica in range(4)])["points"]
    assert figures.update([telling(0, [sample(1000)]), telling(1, [sample(1000, 0)]), *dead[2:]])["points"] == before
    assert figures.update(dead)["points"] == before != []
    monkeypatch.setattr(time, "time", lambda: NOW + 600)
    assert figures.update(dead)["points"] == []


def test_earlier_events_are_shown_once_although_a_faulty_replica_denies_them():
    history = [
        sample(980),
        sample(982, view=None, accused=(0,)),
        sample(984, view=1, accused=(0,)),
        sample(986, view=1, accused=(0,), disconnected=(3,)),
        sample(988, view=1, accused=(0,), disconnected=(3,)),
        sample(990, view=1, accused=(0,)),
        sample(992, epoch=1),
    ]
    denial = telling(0, [sample(each.time) for each in history])
    assert events([denial, telling(1, history), telling(2, history), telling(3)]) == [
        (982, "replica 0 proven faulty"),
        (984, "view 1 begins"),
        (986, "replica 3 disconnected"),
        (990, "replica 3 connected"),
        (992, "epoch 1 begins"),
    ]


@pytest.mark.parametrize(
    ("causes", "severity", "text"),
    [
        (["term_over"], "good", "view 1 begins as planned: the primary's term is over"),
        (["slow_primary"], "warn", "view 1 begins: the primary is slow"),
        (
            ["term_over", "absent_primary"],
            "warn",
            "view 2 begins: the primary's term is over; then the next primary has not joined the view change",
        ),
    ],
)
def test_a_new_view_is_shown_with_its_causes_even_after_the_replicas_have_restarted(causes, severity, text):
    history = [sample(998), sample(1000, view=len(causes))]
    started = [{"time": 999, "view": view, "is_entered": False, "cause": each} for view, each in enumerate(causes, 1)]
    figures = Figures()
    figures.update([telling(replica, history, view_events=started) for replica in range(4)])
    (event,) = figures.update([telling(replica) for replica in range(4)])["events"]
    assert (event["severity"], event["text"]) == (severity, text)


def test_a_removed_dead_replica_is_not_shown_as_connected():
    history = [sample(998, disconnected=(4,)), sample(1000, epoch=1)]
    assert events([telling(replica, history) for replica in range(4)]) == [(1000, "epoch 1 begins")]


def test_a_proposal_is_shown_once_while_replicas_disagree_on_its_approvals():
    approved = PROPOSAL | {"approvals": ["south", "east"]}
    observations = [telling(replica, proposals=[approved if replica % 2 else PROPOSAL]) for replica in range(4)]
    (shown,) = Figures().update(observations)["proposals"]
    assert (shown["id"], shown["approvals"]) == ("ab" * 20, ("south", "east"))


@pytest.mark.parametrize(
    "history",
    [
        [sample(1000)] * (SAMPLES_MAX + 1),
        [sample(1001)],
        [sample(1000)[:-1]],
        [sample(1000, throughput=float("nan"))],
        [sample(1000, accused=("<b>",))],
        [7],
    ],
    ids=["too long", "between two intervals", "a field is missing", "no number", "text for a replica", "no sample"],
)
def test_a_malformed_history_is_refused(history):
    with pytest.raises(ValueError, match="history has an invalid value"):
        read_status(json.loads(json.dumps(telling(0, history).status)), n=4)
