"""Simulated clients run the real SDK, trigger each of its errors, and detect wrong results and wrong error reports."""

from dataclasses import replace

import pytest
from msgspec.structs import replace as replace_fields

from bft.client import ResultLost
from bft.client.protocol.collector import AcceptedOutcome, ReplyCollector
from bft.client.protocol.dispatcher import Dispatcher
from bft.client.protocol.read_collector import ReadCollector
from bft.errors import Timeout
from bft.protocol.messages import EarlyReply, Outcome, ReplyStatus
from bft.sim.checkers.acceptance import DeliveredAnswers, DeliveredReplies
from bft.sim.clients.workload import Workload
from bft.sim.dense import with_client_faults
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import simulate
from bft.sim.violation import Violation
from bft.state.working_tree import WorkingTree

pytestmark = pytest.mark.sim

SHORT = SimOptions(seed=0, clients=1, operations=6, in_flight=1, think_ns=50 * MS, fault_phase_ns=SECOND, queries=True)


def runs():
    """Yield short runs in which only the client has faults."""
    for seed in range(40):
        yield simulate(with_client_faults(replace(SHORT, seed=seed)))


def first_violation() -> str:
    with pytest.raises(Violation) as raised:
        list(runs())
    return raised.value.what


def test_simulated_clients_encounter_timeouts_and_lose_sessions_and_results():
    missing = {
        "call failed with Timeout, executed: no",
        "call failed with Timeout, executed: maybe",
        "call failed with SessionLost, executed: maybe",
        "call failed with ResultLost, executed: yes",
    }
    for run in runs():
        missing -= run.coverage.keys()
        if not missing:
            break
    assert not missing


def test_a_workload_never_generates_the_same_operation_twice():
    workload = Workload(0, SHORT)
    actions = [action for _ in range(300) for action in workload.draw_request()]
    assert len(set(actions)) == len(actions)


def test_a_delete_that_leaves_an_overwritten_value_behind_is_detected(monkeypatch):
    delete = WorkingTree.delete

    def delete_but_keep_hot_value(tree, key):
        hot = dict(tree._hot)
        delete(tree, key)
        tree._hot.update(hot)

    monkeypatch.setattr(WorkingTree, "delete", delete_but_keep_hot_value)
    assert first_violation()


def test_wrongly_reporting_a_call_as_not_executed_is_detected(monkeypatch):
    monkeypatch.setattr(Dispatcher, "_unanswered", lambda *_: Timeout("too late", ambiguous=False))
    assert "executed='no', expected 'yes'" in first_violation()


def test_wrongly_reporting_a_call_as_executed_is_detected(monkeypatch):
    monkeypatch.setattr(Dispatcher, "_unsent", lambda *_: ResultLost("gone"))
    assert "executed='yes', expected 'no'" in first_violation()


def test_a_client_that_repeats_its_calls_in_a_new_session_is_detected(monkeypatch):
    def repeat_calls(dispatcher, text):
        for exchange in dispatcher._exchanges.values():
            dispatcher._outbox.put_back(exchange)
        dispatcher._exchanges = {}
        dispatcher._window = None

    monkeypatch.setattr(Dispatcher, "_leave_session", repeat_calls)
    assert "was executed again" in first_violation()


@pytest.mark.parametrize("method", ["add", "add_early"])
def test_a_client_that_trusts_a_single_reply_is_detected_even_without_liars(monkeypatch, method):
    monkeypatch.setattr(ReplyCollector, method, lambda _, sender, reply: AcceptedOutcome(reply.outcome, ()))
    assert "a client accepted an outcome after" in first_violation()


def test_a_reply_not_covered_by_its_signature_is_detected(monkeypatch):
    monkeypatch.setattr("bft.sim.clients.sdk.verify_inclusion", lambda *_: False)
    assert "does not cover its outcome" in first_violation()


def test_early_replies_must_match_in_view_and_outcome_and_have_distinct_senders():
    outcome = Outcome(
        client=bytes(32),
        session=1,
        number=1,
        request_digest=bytes(32),
        seq=1,
        status=ReplyStatus.EXECUTED,
        results=(b"a",),
        name="name",
        time_ns=0,
    )
    delivered = DeliveredReplies(4)
    for sender, view in ((0, 0), (1, 1), (2, 1), (2, 1)):
        delivered.add(sender, EarlyReply(view, outcome))
    delivered.add(3, EarlyReply(1, replace_fields(outcome, results=(b"b",))))
    assert delivered.objection_to(outcome)
    delivered.add(0, EarlyReply(1, outcome))
    assert not delivered.objection_to(outcome)


def test_a_fast_read_that_does_not_wait_for_a_quorum_is_detected(monkeypatch):
    monkeypatch.setattr(
        "bft.sim.clients.queries.ReadCollector", lambda quorums, reads: ReadCollector(quorums, reads, floor=0)
    )
    assert "before a quorum had answered" in first_violation()


def test_outdated_answers_do_not_justify_a_fast_read():
    delivered = DeliveredAnswers(4)
    for sender, seq, result in ((0, 1, b"old"), (1, 1, b"old"), (2, 2, b"new"), (3, 3, b"new")):
        delivered.add(sender, seq, result)
    assert "0 equal results at or above the floor 2" in delivered.objection_to(b"old")
    assert not delivered.objection_to(b"new")
