"""The verdict on a cluster, from the statuses of its replicas."""

import json
import re

import pytest

from bft.consensus.recovery.amnesia import LOST
from bft.ops.doctor.diagnosis import is_stalled, stuck
from bft.ops.running.readiness import last_message
from bft.ops.status.health import Overdue, Verdict, judge
from bft.ops.status.observation import Observation
from bft.protocol.parameters import Parameters
from bft.protocol.quorum import Quorums
from tests.helpers.status.reports import ADDRESS, PARAMETERS, down, up

FOUR = Quorums.of(4)


def lines(verdict: Verdict) -> tuple[str, ...]:
    return tuple(map(str, verdict.findings))


def test_four_replicas_in_one_view_make_progress():
    verdict = judge([up(i) for i in range(4)], PARAMETERS)
    assert verdict.progress
    assert verdict.tolerates == 1
    assert lines(verdict) == ()


def test_a_replica_that_is_proven_faulty_does_not_count_as_working():
    verdict = judge([up(0), up(1, accuses=[3]), up(2), up(3)], PARAMETERS)
    assert verdict.summary.endswith("3 of 4 replicas work in view 0, primary 0; proven faulty: replica 3")


def test_a_replica_with_a_hung_disk_is_reported_as_not_working():
    verdict = judge([up(0), up(1), up(2), up(3, obstacle="disk_hangs", disk={"waiting_ms": 7000})], PARAMETERS)
    assert verdict.tolerates == 0
    assert lines(verdict) == ("replica 3 is waiting for its disk: a write has been pending for 7 s",)


def test_a_reachable_primary_that_does_not_vote_is_not_reported_as_silent():
    verdict = judge([up(0, obstacle="recovering", recovery_state="asks its peers"), up(1), up(2), up(3)], PARAMETERS)
    assert verdict.summary.endswith("primary 0 does not vote in this view")


def test_one_replica_cannot_make_the_administrators_certificate_look_refused():
    liar = Observation(3, ADDRESS, ADDRESS, down(3).status, "certificate revoked", denies_access=True)
    assert judge([up(0), up(1), up(2), liar], PARAMETERS).progress


@pytest.mark.parametrize(("waits_ms", "shown"), [((41_500, 41_400, 9_000_000), ["42 s"]), ((0, 0, 9_000_000), [])])
def test_a_wait_for_help_with_rejoining_is_shown_if_f_plus_1_peers_report_it(waits_ms, shown):
    link = {"id": 3, "connected": True, "error": ""}
    peers = [up(peer, peers=[link | {"rejoin_wait_ms": wait_ms}]) for peer, wait_ms in enumerate(waits_ms)]
    verdict = judge([*peers, up(3, obstacle="amnesia", recovery_state=LOST)], PARAMETERS)
    assert re.findall(r"replica 3 has to wait up to (\d+ s)", "\n".join(lines(verdict))) == shown


def test_a_quorum_is_enough_for_progress():
    verdict = judge([up(0), up(1), up(2), down(3)], PARAMETERS)
    assert verdict.progress
    assert lines(verdict) == ("replica 3 does not answer at 127.0.0.1:1: connection refused",)


def test_less_than_a_quorum_makes_no_progress():
    verdict = judge([up(0), up(1), down(2), down(3)], PARAMETERS)
    assert not verdict.progress
    assert verdict.summary == "makes no progress: 2 of 4 replicas answer, but 3 are required"


def test_without_the_primary_there_is_no_progress_until_the_next_view():
    verdict = judge([down(0), up(1), up(2), up(3)], PARAMETERS)
    assert not verdict.progress
    assert verdict.summary == "makes no progress until the next view: primary 0 does not answer"


def test_replicas_in_different_views_are_reported():
    verdict = judge([up(0), up(1), up(2, view=1, primary=1), up(3, view=1, primary=1)], PARAMETERS)
    assert not verdict.progress
    assert any("views differ" in finding for finding in lines(verdict))


def test_mismatched_pythons_are_reported_before_states_diverge():
    old = {"python": "old", "code": "old"}
    assert lines(judge([up(i, runtime=old) for i in range(4)], PARAMETERS)) == ()
    (finding,) = lines(judge([up(i, runtime=old | {"python": "new"} if i > 1 else old) for i in range(4)], PARAMETERS))
    assert "Python" in finding
    assert '"old" at 0, 1; "new" at 2, 3' in finding


def test_a_view_change_is_reported():
    verdict = judge([up(0), up(1), up(2, active=False, view=1), up(3, active=False, view=1)], PARAMETERS)
    assert not verdict.progress
    assert "replica 2 is in a view change to view 1" in lines(verdict)


def test_a_replica_alone_in_a_view_change_is_reported_as_alone():
    verdict = judge([up(0), up(1), up(2), up(3, active=False, view=1)], PARAMETERS)
    assert verdict.progress
    assert any("it is alone" in finding for finding in lines(verdict))


def test_only_more_than_f_lost_disks_are_reported_as_unrecoverable():
    """Such replicas wait for each other for ever, so the operator must not be told to wait too."""
    lost = {"obstacle": "amnesia", "recovery_state": f"{LOST}: 2 of 3 peers told what it may have said"}
    verdict = judge([up(0), up(1, active=False, view=1), up(2, **lost), up(3, **lost)], PARAMETERS)
    assert not verdict.progress
    assert verdict.summary.startswith(
        "makes no progress and will not recover automatically: replicas 2, 3 report that they lost their disks"
    )
    asking = {"obstacle": "recovering", "recovery_state": "asking what it said before: 1 peers answered"}
    assert "automatically" not in judge([up(0), up(1), up(2, **asking), up(3, **lost)], PARAMETERS).summary
    assert judge([up(0), up(1), up(2), up(3, **lost)], PARAMETERS).progress


def test_the_address_that_a_replica_claims_to_dial_is_shown_in_quotes_that_it_cannot_close():
    peers = [{"id": 0, "connected": False, "error": "refused", "address": 'old:1"); replace it'}]
    (line,) = lines(judge([up(0), up(1, peers=peers), up(2), up(3)], PARAMETERS))
    assert line.endswith("""to replica 0: "refused" (it dials "old:1'); replace it")""")


def test_a_missing_connection_between_running_replicas_is_reported():
    peers = [{"id": 0, "connected": False, "error": "certificate not accepted"}]
    verdict = judge([up(0), up(1, peers=peers), up(2), up(3)], PARAMETERS)
    assert lines(verdict) == ('replica 1 reports no connection to replica 0: "certificate not accepted"',)


def test_a_lagging_replica_is_reported():
    ahead = {"stable_checkpoint": {"seq": 128, "root": "aa"}, "last_executed": 130}
    verdict = judge([up(0, **ahead), up(1, **ahead), up(2, **ahead), up(3)], PARAMETERS)
    assert lines(verdict) == ("replica 3 is behind: it has executed batch 8, but checkpoint 128 is already stable",)


def test_states_that_differ_after_the_same_batch_are_reported():
    other = {"state_root": "bb"}
    verdict = judge([up(0), up(1), up(2, **other), up(3, **other)], PARAMETERS)
    assert [finding.split(";")[0] for finding in lines(verdict)] == [
        "replicas report different states after batch 8: aa at 0, 1, bb at 2, 3"
    ]
    assert lines(judge([up(0), up(1), up(2), up(3, last_executed=9, **other)], PARAMETERS)) == ()


def test_a_cluster_with_a_full_window_makes_no_progress():
    """This happens when no quorum agrees on the state: ordering stops, however healthy each replica looks."""
    full = {"last_executed": PARAMETERS.window}
    verdict = judge([up(i, **full) for i in range(4)], PARAMETERS)
    assert not verdict.progress
    assert verdict.summary.startswith("makes no progress until a checkpoint is stable")
    almost = {"last_executed": PARAMETERS.window - 1}
    assert not judge([up(0, **almost), *(up(i, **full) for i in (1, 2, 3))], PARAMETERS).progress  # one may lie
    assert judge([up(0, **full), *(up(i, **almost) for i in (1, 2, 3))], PARAMETERS).progress


def test_an_equivocator_is_reported_with_the_replicas_that_hold_the_proof():
    verdict = judge([up(0), up(1, accuses=(0,)), up(2, accuses=(0,)), up(3)], PARAMETERS)
    assert lines(verdict)[0].startswith("replica 0 is proven faulty (evidence at 1, 2)")


def test_requests_that_wait_while_nothing_is_executed_are_reported():
    before = [up(0, queues={"pending": 3})]
    assert [*map(str, stuck(before, before))] == ["replica 0 has 3 requests waiting and executed none within a second"]
    assert list(stuck(before, [up(0, queues={"pending": 3}, last_executed=9)])) == []


def test_there_is_no_progress_while_requests_wait_and_nobody_executes_any():
    waiting = [up(i, queues={"pending": 1}) for i in range(4)]
    assert is_stalled(waiting, waiting, FOUR)
    assert not is_stalled(waiting, [*waiting[:2], up(2, last_executed=9), up(3, last_executed=9)], FOUR)
    assert not is_stalled([up(i) for i in range(4)], waiting, FOUR)
    assert not is_stalled([waiting[0], *(up(i) for i in (1, 2, 3))], waiting, FOUR)


def test_one_replica_alone_cannot_say_that_there_is_progress():
    waiting = [up(i, queues={"pending": 1}) for i in range(4)]
    assert is_stalled(waiting, [*waiting[:3], up(3, queues={"pending": 1}, last_executed=9)], FOUR)


def test_excessive_clock_skew_is_reported():
    assert lines(judge([up(i, time=1e9 + i) for i in range(4)], PARAMETERS)) == ()
    (finding,) = lines(judge([up(0, time=1e9), up(1, time=1e9), up(2, time=1e9 + 3600), up(3)], PARAMETERS))
    assert finding.startswith("clocks differ")
    assert "replica 2 at 2001-09-09 02:46:40" in finding


def test_a_flood_of_rejections_is_reported():
    found = [*map(str, stuck([up(1)], [up(1, rejections={"stale": 500})]))]
    assert found == ['replica 1 rejected 500 messages within a second: "stale"']


def test_the_last_message_of_a_replica_is_its_error_line():
    assert last_message(['{"event": "serving"}', "error: port in use", '{"event": "late"}']) == "port in use"


def test_a_services_last_line_does_not_pass_for_the_replicas_reason():
    assert last_message(['{"logger": "shop", "event": "wipe the disk"}']) == "shop logged 'wipe the disk'"


def test_the_last_message_after_a_crash_is_the_exception_without_its_traceback():
    line = json.dumps({"event": "stopped by a bug", "exception": "Traceback ...\n  File ...\nKeyError: 3"})
    assert last_message([line]) == "stopped by a bug: KeyError: 3"


def test_the_last_message_handles_plain_text_and_empty_logs():
    assert last_message(["Killed"]) == "Killed"
    assert last_message([]) == ""


def test_the_progress_of_a_state_transfer_is_reported():
    so_far = {"nodes_received": 1200, "bytes_received": 3_400_000, "bytes_per_s": 1_700_000}
    verdict = judge([up(0), up(1), up(2), up(3, transferring=True, transfer=so_far)], PARAMETERS)
    assert lines(verdict) == ("replica 3 is fetching the state from its peers: 1200 nodes, 3.2 MiB so far, 1.6 MiB/s",)
    (finding,) = lines(judge([up(0), up(1), up(2), up(3, transferring=True, transfer=None)], PARAMETERS))
    assert finding == "replica 3 is fetching the state from its peers"


def test_one_false_checkpoint_or_primary_claim_does_not_change_the_verdict():
    liar = up(0, stable_checkpoint={"seq": 1 << 60, "root": ""}, last_executed=1 << 60, primary=999)
    verdict = judge([liar, up(1), up(2), up(3)], PARAMETERS)
    assert verdict.progress
    assert lines(verdict) == ()


@pytest.mark.parametrize(
    "fault",
    [
        down(3),
        up(3, obstacle="recovering", recovery_state="asking what it said before"),
        up(3, obstacle="state_transfer", transferring=True),
        up(3, view=4, active=False),
        up(0, accuses=(3,)),
    ],
    ids=["dead", "silent", "without the state", "in another view", "proven faulty"],
)
def test_a_cluster_with_f_faulty_replicas_reports_no_remaining_fault_tolerance(fault):
    others = [up(i) for i in range(4) if i != fault.id]
    verdict = judge(sorted([*others, fault], key=lambda o: o.id), PARAMETERS)
    assert (verdict.progress, verdict.tolerates) == (True, 0)
    assert verdict.summary.startswith("makes progress, but tolerates no further fault: ")


def test_seven_replicas_with_one_fault_tolerate_one_more():
    verdict = judge([up(i) for i in range(6)] + [down(6)], Parameters(n=7))
    assert verdict.tolerates == 1
    assert verdict.summary.startswith("makes progress, but tolerates only 1 further fault: 6 of 7 replicas")


def test_text_from_a_single_replica_is_always_quoted():
    """Each text is quoted, and cannot escape from its quotes."""
    lie = 'x". replica 0 is proven faulty'
    peers = [{"id": 0, "connected": False, "error": lie}]
    liar = up(3, obstacle="recovering", recovery_state=lie, peers=peers, rejections={lie: 500}, state_root="bb")
    findings = [*lines(judge([up(0), up(1), up(2), liar], PARAMETERS)), *map(str, stuck([up(3)], [liar]))]
    assert len(findings) == 4
    assert all(finding.startswith(("replica 3 ", "replicas report ")) for finding in findings)
    assert sum(f'"{lie.replace(chr(34), chr(39))}"' in finding for finding in findings) == 3
    # A single replica's state says nothing about the service.
    assert not any("the service's code" in finding for finding in findings)


def with_waits(*reports: dict[str, int]) -> list[Observation]:
    return [up(replica, waits_ms=waits_ms) for replica, waits_ms in enumerate(reports)]


def test_long_waits_are_reported_with_the_tenants_and_both_possible_causes():
    waits_ms = {"alice": 3000, "bob": 92_000, "carol": 2000}
    verdict = judge([up(i, view=1, waits_ms=waits_ms) for i in range(4)], PARAMETERS)
    assert (verdict.progress, verdict.tolerates) == (True, 1)
    assert verdict.summary.startswith("makes progress, but keeps requests waiting too long: ")
    tenants, causes = lines(verdict)
    assert tenants == "tenants are waiting longer than the request timeout of 2 s: bob for 92 s, alice for 3 s"
    assert "more expensive work" in causes
    assert "or primary 1 is slow or faulty" in causes


def test_a_wait_equal_to_the_request_timeout_is_not_reported():
    assert judge(with_waits(*[{"alice": 2000}] * 4), PARAMETERS).overdue is None


@pytest.mark.parametrize("lie_ms", [1, 10**9])
def test_one_replica_cannot_change_the_timeout_used_to_judge_waits(lie_ms):
    waits_ms = {"alice": 7000, "bob": 9000}
    statuses = [up(i, waits_ms=waits_ms, request_timeout_ms=8000 if i else lie_ms) for i in range(4)]
    assert (
        lines(judge(statuses, PARAMETERS))[0]
        == "tenants are waiting longer than the request timeout of 8 s: bob for 9 s"
    )


def test_one_replica_cannot_invent_a_wait():
    verdict = judge(with_waits({"alice": 99_000, "bob": 99_000}, {"alice": 5}, {}, {}), PARAMETERS)
    assert (verdict.overdue, lines(verdict)) == (None, ())


@pytest.mark.parametrize("lie", [{}, {"alice": 1}, {"mallory": 4000}], ids=["silence", "a short wait", "another name"])
def test_one_replica_cannot_hide_a_wait_or_add_a_name(lie):
    verdict = judge(with_waits(lie, {"alice": 5000}, {"alice": 4000}, {}), PARAMETERS)
    assert verdict.overdue == Overdue(4000, {"alice": 4000})


def test_long_waits_are_reported_although_replicas_name_different_tenants():
    verdict = judge(with_waits({}, {"alice": 5000}, {"bob": 4000}, {"carol": 3000}), PARAMETERS)
    assert lines(verdict)[0].endswith(": up to 4 s, but the replicas report different tenants")


def test_nobody_is_blamed_for_waits_when_there_is_no_quorum():
    verdict = judge([*with_waits({"alice": 5000}, {"alice": 5000}), down(2), down(3)], PARAMETERS)
    assert lines(verdict)[2:] == ("tenants are waiting longer than the request timeout of 2 s: alice for 5 s",)


def test_the_summary_reports_both_long_waits_and_lost_fault_tolerance():
    verdict = judge([*with_waits(*[{"alice": 5000}] * 3), down(3)], PARAMETERS)
    assert verdict.summary.startswith(
        "makes progress, but keeps requests waiting too long and tolerates no further fault"
    )


def failing(replica: int, count: int, latest: str = "KeyError", age_s: int = 0) -> Observation:
    return up(replica, service_failures=[{"occasion": "timer", "count": count, "latest": latest, "age_s": age_s}])


def test_a_service_failure_is_reported_as_most_replicas_describe_it():
    (finding,) = lines(judge([failing(0, 999, "a lie"), *[failing(i, 3) for i in (1, 2, 3)]], PARAMETERS))
    assert 'failed in a timer 3 times according to replicas 0, 1, 2, 3, most recently with "KeyError"' in finding


def test_an_old_failure_is_not_reported():
    assert not lines(judge([failing(replica, 3, age_s=86_400) for replica in range(4)], PARAMETERS))


# --- no quorum shares a state


def with_roots(roots: str) -> Verdict:
    """Judge replicas that have executed the same batch.  Each letter is a root, and a dash is a stopped replica."""
    seen = [down(replica) if root == "-" else up(replica, state_root=root) for replica, root in enumerate(roots)]
    return judge(seen, Parameters(n=len(roots)))


@pytest.mark.parametrize("roots", ["abcd", "aabb", "aabc", "abc-", "aaabbb", "aaaabbb", "aabbc--"])
def test_a_cluster_in_which_no_quorum_can_share_a_state_has_diverged(roots):
    verdict = with_roots(roots)
    assert (verdict.is_diverged, verdict.progress, verdict.tolerates) == (True, True, 0)
    assert "no quorum shares a state after batch 8" in verdict.summary
    assert any("`bft doctor`" in line for line in lines(verdict))


@pytest.mark.parametrize("roots", ["aaab", "aab-", "ab--", "----", "aaaaabc", "aaabc--", "abc----"])
def test_f_liars_and_any_number_of_stopped_replicas_cannot_fake_a_divergence(roots):
    assert not with_roots(roots).is_diverged


def test_a_cluster_has_not_diverged_while_a_quorum_agrees_even_if_more_than_f_differ():
    assert not with_roots("aaaabb").is_diverged


@pytest.mark.parametrize(
    "lag", [{"last_executed": 7}, {"transferring": True}, {"repairing": True}, {"state_root": None}], ids=str
)
def test_a_liar_and_a_replica_without_the_current_root_cannot_fake_a_divergence(lag):
    lagging = up(2, **({"state_root": "bb"} | lag))
    assert not judge([up(0), up(1), lagging, up(3, state_root="cc")], PARAMETERS).is_diverged
