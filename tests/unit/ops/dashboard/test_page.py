"""The dashboard's page, in a minimal browser stub (`page_stub.js`)."""

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from bft.ops import dashboard

pytestmark = pytest.mark.needs("node")
N = 4


def replica(number: int) -> dict[str, Any]:
    return {
        "id": number,
        "member": "owner",
        "reachable": True,
        "view": 0,
        "primary": 0,
        "active": True,
        "votes": True,
        "evidence": [],
    }


def answer(time: float, *findings: str, **figures: Any) -> dict[str, Any]:
    """The content of `cluster.json` at that time."""
    replicas = [replica(number) for number in range(N)]
    verdict = {"progress": True, "tolerates": 1, "summary": "makes progress", "findings": findings, "service": None}
    empty = {"now": time, "interval_s": 2, "points": [], "events": [], "store": None, "proposals": [], "threshold": 3}
    return {"cluster": "demo", "epoch": 0, "n": N, "replicas": replicas, "figures": empty | figures} | verdict


def point(time: int, *, confirmed: bool = True) -> dict[str, Any]:
    return {"time": time, "confirmed": confirmed, "throughput": 10, "mean_latency_us": 2500, "longest_latency_us": 9000}


def shown(answers: list[dict[str, Any]]) -> dict[str, Any]:
    """The text on the page after the last of these answers."""
    page = Path(dashboard.__file__).parent / "page.js"
    command = ["node", str(Path(__file__).with_name("page_stub.js")), str(page)]
    result = subprocess.run(command, input=json.dumps(answers), capture_output=True, text=True, check=True)
    found: dict[str, Any] = json.loads(result.stdout)
    return found


def test_the_chart_includes_the_minutes_before_the_page_was_opened():
    page = shown([answer(241, points=[point(60 * minute) for minute in range(5)])])
    assert (page["from"], page["rate"], page["mean"]) == ("4 minutes ago", "10", "2.5 ms")
    places = {float(point.split(",")[0]) for point in page["points"] if point}
    assert places == {0, 25, 50, 75, 100}


def test_an_old_point_is_not_shown_as_the_present_throughput_and_latency():
    page = shown([answer(100, points=[point(50)])])
    assert (page["rate"], page["mean"]) == ("\N{EN DASH}", "\N{EN DASH}")


def test_unconfirmed_points_are_drawn_separately_and_explained():
    page = shown([answer(7, points=[point(0), point(2), point(4, confirmed=False), point(6, confirmed=False)])])
    assert list(dict.fromkeys(page["lines"])) == ["throughput", "unconfirmed"]
    assert "unconfirmed" in page["doubt"]


def test_event_labels_never_overlap_and_all_events_are_listed():
    events = [{"time": 50, "severity": "warn", "text": f"view {view} begins"} for view in range(5)]
    page = shown([answer(101, points=[point(0), point(100)], events=events)])
    assert [place for _, *place in page["labels"]] == [["50%", "0px"], ["50%", "16px"], ["50%", "32px"]]
    assert page["past"].count("begins") == 5


def test_the_page_shows_the_stores_size_and_the_open_proposals():
    store = {"bytes": 512 << 20, "bytes_max": 2 << 30, "confirmed": True}
    proposal = {"id": "ab" * 20, "kind": "policy", "proposer": "south", "approvals": ["south", "east"], "until": 0}
    page = shown([answer(0, store=store, proposals=[proposal])])
    assert (page["stored"], page["store"].strip()) == ("512 MiB", "25% of 2 GiB")
    assert "Change the policy, proposed by south: 2 of 3 approvals" in page["proposals"]


def test_an_ongoing_problem_is_listed_once_although_its_numbers_change():
    """A new line used to appear every second, which evicted all earlier events within a minute."""
    page = shown(
        [
            answer(
                second,
                f"replica 2 is behind: it has executed batch {second}, but checkpoint 256 is already stable",
                f"replica {second // 30} does not vote: {second} peers answered",
                f"states differ after batch {second}: {second:012x} at 0, 1, aaaaaaaaaaaa at 2",
            )
            for second in range(60)
        ]
    )
    assert page["news"] == [
        "replica 1 does not vote: 30 peers answered",
        "states differ after batch 0: 000000000000 at 0, 1, aaaaaaaaaaaa at 2",
        "replica 0 does not vote: 0 peers answered",
        "replica 2 is behind: it has executed batch 0, but checkpoint 256 is already stable",
        "Makes progress",
    ]


def test_a_false_claim_to_be_the_primary_is_not_displayed():
    now = answer(0)
    now["replicas"][2] |= {"view": 2, "primary": 2}
    assert shown([now])["replicas"].count("primary") == 1


@pytest.mark.parametrize(
    ("condition", "colour"),
    [
        ({}, "good"),
        ({"overdue": {"longest_ms": 3000}}, "warn"),
        ({"tolerates": 0}, "warn"),
        ({"progress": False, "tolerates": 0}, "bad"),
    ],
    ids=["works", "works, and requests wait too long", "works, and tolerates no further fault", "stands still"],
)
def test_the_colour_of_the_verdict_reflects_cluster_health(condition, colour):
    assert shown([answer(0) | condition])["colour"] == colour


def test_one_proof_suffices_to_show_a_replica_as_faulty():
    now = answer(0)
    now["replicas"][1]["evidence"] = [3]
    assert "proven faulty" in shown([now])["replicas"]


def test_a_replica_card_shows_the_longest_wait_but_no_untrusted_names():
    now = answer(0)
    now["replicas"][1]["waits_ms"] = {"<b>alice</b>": 92_000, "bob": 5}
    cards = shown([now])["replicas"]
    assert "92.0 s" in cards
    assert "alice" not in str(cards)


def test_a_replica_is_shown_with_its_member_unless_one_organisation_runs_all():
    now = answer(1)
    now["replicas"][2]["member"] = "south"
    cards = shown([now])["replicas"]
    assert "Replica 2 of south" in cards
    assert "owner" not in cards


def test_the_verdict_is_red_when_no_quorum_shares_a_state():
    assert shown([answer(1) | {"diverged": True}])["colour"] == "bad"
