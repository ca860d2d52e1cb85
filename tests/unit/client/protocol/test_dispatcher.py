"""The client's protocol, step by step, without sockets."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft.client._errors import ClientClosed, NotAuthorised, ResultLost, UpgradeRefused
from bft.client._retry import RetryPolicy
from bft.client.protocol.dispatcher import IDLE_S
from bft.common.codec.signer import KeySigner
from bft.common.proofs.epochs import Epochs
from bft.consensus.replies import _NO_OUTCOME
from bft.errors import ApplicationError, Overloaded, SessionLost, Timeout
from bft.protocol.contract.results import encode_error, encode_ok
from bft.protocol.messages import URGENT_NO_OP, Authenticated, ReplyStatus, Request, RequestKind
from bft.protocol.parameters import SECOND, Parameters
from bft.protocol.rejections import Rejection
from bft.protocol.rules.refusals import REGISTRATION_NOT_RECENT
from tests.unit.client.world import CERTIFICATE, KEY, SESSION, ScriptedClient, Waiter, cluster_of, signed_request

QUARTER_S = Parameters(n=4).request_timeout_ns / SECOND / 4


def operations(world: ScriptedClient) -> list[list[bytes]]:
    return [list(request.message.operations) for request in world.take()]


# --- sessions


def test_a_session_is_opened_with_the_certificate_and_a_fresh_nonce():
    world = ScriptedClient()
    world.dispatcher.flush(world.now)
    (request,) = world.take()
    assert (request.message.session, request.message.number, request.message.kind) == (0, 1000, RequestKind.REGISTER)
    assert request.message.operations == (CERTIFICATE,)


def test_early_calls_are_sent_once_the_session_opens():
    world = ScriptedClient()
    waiters = world.submit(b"a", b"b")
    world.register()
    (request,) = world.take()
    assert (request.message.session, request.message.number) == (SESSION, 1)
    assert list(request.message.operations) == [b"a", b"b"]
    world.answer(request, replicas=(1, 2))
    assert [w.answer.value for w in waiters] == [b"result of a", b"result of b"]


def test_a_refused_certificate_fails_every_call():
    world = ScriptedClient()
    (early,) = world.submit(b"a")
    opened = Waiter()
    world.dispatcher.when_registered(opened)
    (request,) = world.take()
    world.answer(request, status=ReplyStatus.REFUSED, results=(b"expired",), replicas=(0, 1))
    (late,) = world.submit(b"b")
    for waiter in (early, opened, late):
        assert isinstance(waiter.error, NotAuthorised)
        assert "expired" in str(waiter.error)
    assert world.take() == []


def test_one_faulty_replica_cannot_make_registration_fail():
    world = ScriptedClient()
    world.submit(b"a")
    (request,) = world.take()
    world.answer(request, status=ReplyStatus.REFUSED, results=(b"no",), replicas=(3,))
    world.answer(request, results=(SESSION.to_bytes(8, "big"),), replicas=(0, 1))
    assert world.dispatcher.session == SESSION


def test_session_eviction_fails_calls_in_flight_but_not_queued_calls():
    world = ScriptedClient.registered(bundles_max=1)
    (sent,) = world.submit(b"a")
    (waiting,) = world.submit(b"b")
    (request,) = world.take()
    world.answer(request, status=ReplyStatus.UNKNOWN_SESSION, replicas=(0, 3))
    assert isinstance(sent.error, SessionLost)
    assert not waiting.done()
    world.register(session=8)
    (again,) = world.take()
    assert (again.message.session, again.message.number, again.message.operations) == (8, 1, (b"b",))


def test_an_idle_client_probes_its_session_before_sending_calls():
    world = ScriptedClient.registered()
    world.pass_time(IDLE_S + 1)
    (waiter,) = world.submit(b"a")
    (late,) = world.submit(b"b")
    (question,) = world.take()
    assert (question.message.kind, question.message.operations) == URGENT_NO_OP
    world.answer(question, status=ReplyStatus.UNKNOWN_SESSION, replicas=(0, 1))
    world.register(session=8)
    (request,) = world.take()
    assert (request.message.session, request.message.operations) == (8, (b"a", b"b"))
    assert not waiter.done()
    assert not late.done()


def test_a_session_that_survives_an_idle_period_is_reused():
    world = ScriptedClient.registered()
    world.pass_time(IDLE_S + 1)
    world.submit(b"a")
    (question,) = world.take()
    world.answer(question, results=(encode_error("no_revocations", ""),), replicas=(0, 1))
    (request,) = world.take()
    assert (request.message.session, request.message.number, request.message.operations) == (SESSION, 2, (b"a",))


def test_an_idle_session_is_replaced_if_the_probe_result_was_discarded():
    world = ScriptedClient.registered()
    world.pass_time(IDLE_S + 1)
    world.submit(b"a")
    (probe,) = world.take()
    world.answer(probe, status=ReplyStatus.RESULT_DISCARDED, replicas=(0, 1))
    world.register(SESSION + 1)
    (request,) = world.take()
    assert (request.message.session, request.message.operations) == (SESSION + 1, (b"a",))


def test_one_faulty_replica_cannot_end_a_session():
    world = ScriptedClient.registered()
    (waiter,) = world.submit(b"a")
    (request,) = world.take()
    world.answer(request, status=ReplyStatus.UNKNOWN_SESSION, replicas=(3,))
    assert not waiter.done()
    world.answer(request, replicas=(0, 1))
    assert waiter.answer.value == b"result of a"


def test_registration_is_retried_if_its_result_was_discarded():
    world = ScriptedClient()
    world.dispatcher.flush(world.now)
    (first,) = world.take()
    world.answer(first, status=ReplyStatus.RESULT_DISCARDED, replicas=(0, 1))
    (second,) = world.take()
    assert second.message.number != first.message.number


# --- coalescing


def test_a_single_call_is_sent_immediately():
    world = ScriptedClient.registered()
    world.submit(b"a")
    assert operations(world) == [[b"a"]]


def test_concurrent_calls_become_one_bundle():
    world = ScriptedClient.registered()
    world.submit(*(b"%d" % i for i in range(64)))
    assert [len(bundle) for bundle in operations(world)] == [64]


def test_calls_made_while_bundles_are_in_flight_share_the_next_bundle():
    world = ScriptedClient.registered(bundles_max=2)
    for operation in (b"a", b"b", b"c", b"d"):
        world.submit(operation)
    first, second = world.take()
    assert (first.message.operations, second.message.operations) == ((b"a",), (b"b",))
    world.answer(second, replicas=(0, 1))
    assert operations(world) == [[b"c", b"d"]]


def test_request_numbers_stay_within_the_session_window():
    world = ScriptedClient.registered(session_window=3, bundles_max=8)
    for operation in (b"a", b"b", b"c", b"d"):
        world.submit(operation)
    requests = world.take()
    assert [request.message.number for request in requests] == [1, 2, 3]
    world.answer(requests[1], replicas=(0, 1))
    assert world.take() == []
    world.answer(requests[0], replicas=(0, 1))
    (next_request,) = world.take()
    assert (next_request.message.number, next_request.message.acked) == (4, 2)


# --- results


def test_each_caller_gets_the_result_of_its_own_operation():
    world = ScriptedClient.registered()
    good, bad, broken = world.submit(b"a", b"b", b"c")
    (request,) = world.take()
    world.answer(request, results=(encode_ok(b"1"), encode_error("no", "not today"), b"?"), replicas=(1, 3), seq=9)
    assert (good.answer.value, good.answer.seq) == (b"1", 9)
    assert isinstance(bad.error, ApplicationError)
    assert (bad.error.code, str(bad.error)) == ("no", "not today")
    assert isinstance(broken.error, ApplicationError)


def test_a_result_that_the_replicas_discarded_is_reported_as_lost():
    world = ScriptedClient.registered()
    (waiter,) = world.submit(b"a")
    world.answer(world.take()[0], status=ReplyStatus.RESULT_DISCARDED, replicas=(0, 1))
    world.answer(world.take()[0], replicas=(0, 1))  # the no-op that checks the session
    assert isinstance(waiter.error, ResultLost)


def test_after_discarded_results_only_the_first_bundled_operation_is_reported_as_executed():
    """The replicas may have skipped the other operations, as in the next test; the client can no longer tell."""
    world = ScriptedClient.registered()
    first, *others = world.submit(b"a", b"b", b"c")
    world.answer(world.take()[0], status=ReplyStatus.RESULT_DISCARDED, replicas=(0, 1))
    world.answer(world.take()[0], replicas=(0, 1))
    assert isinstance(first.error, ResultLost)
    assert all(other.ambiguous for other in others)


def test_operations_that_the_replicas_left_out_are_submitted_again():
    world = ScriptedClient.registered()
    first, second, third = world.submit(b"a", b"b", b"c")
    (request,) = world.take()
    world.answer(request, results=(encode_ok(b"large"),), replicas=(0, 1))
    assert first.answer.value == b"large"
    (rest,) = world.take()
    assert (rest.message.number, rest.message.operations) == (2, (b"b", b"c"))
    world.answer(rest, replicas=(0, 1))
    assert (second.answer.value, third.answer.value) == (b"result of b", b"result of c")


def test_a_skipped_operation_that_times_out_is_reported_as_not_executed():
    world = ScriptedClient.registered()
    _, left_out = world.submit(b"a", b"b", timeout=5)
    (request,) = world.take()
    world.connections.down = {0, 1, 2, 3}
    world.answer(request, results=(encode_ok(b"large"),), replicas=(0, 1))
    world.pass_time(5)
    assert not left_out.ambiguous


def test_replies_without_an_outstanding_request_are_dropped():
    world = ScriptedClient.registered()
    world.answer(signed_request(b"never sent", number=1), replicas=range(4))
    (waiter,) = world.submit(b"a")
    (request,) = world.take()
    world.answer(request, replicas=(0, 1))
    world.answer(request, results=(encode_ok(b"late"),), replicas=(2, 3))
    assert waiter.answer.value == b"result of a"
    assert world.dispatcher.in_flight == 0


# --- retransmission and the primary


def test_a_request_goes_to_the_primary_and_is_retransmitted_to_all_replicas():
    world = ScriptedClient.registered()
    world.submit(b"a", timeout=100)
    assert world.receivers() == [0]
    world.pass_time(QUARTER_S)
    assert sorted(world.receivers()) == [0, 1, 2, 3]


def test_repeated_retransmissions_skip_replicas_whose_reply_is_still_arriving():
    """Otherwise the replica resends several large results again and again, and a slow connection never delivers all."""
    world = ScriptedClient.registered()
    world.connections.speaking = {0, 2, 3}
    world.submit(b"a", timeout=100)
    world.pass_time(QUARTER_S)
    assert world.receivers() == [0, 0, 1, 2, 3]
    world.pass_time(10)
    assert set(world.receivers()) == {1}
    world.connections.speaking = set()
    world.pass_time(10)
    assert set(world.receivers()) == {0, 1, 2, 3}


def test_a_refused_request_is_retransmitted_even_while_that_replica_is_sending_data():
    world = ScriptedClient.registered()
    world.connections.speaking = {0, 1, 2, 3}
    world.submit(b"a", timeout=100)
    world.pass_time(1.5)
    (request,) = world.take()
    world.refuse(request, replicas=(2,))
    world.pass_time(10)
    assert world.receivers() == [2]


def test_retransmissions_back_off_over_time():
    world = ScriptedClient.registered()
    world.submit(b"a", timeout=1000)
    world.receivers()
    counts = []
    for _ in range(3):
        world.pass_time(8)
        counts.append(len(world.receivers()))
    assert counts[0] > counts[1] == counts[2] > 0


def test_retransmitted_requests_do_not_affect_the_round_trip_estimate():
    """Karn's rule: otherwise the client waits the maximum timeout after an outage."""
    world = ScriptedClient.registered()
    usual = world.dispatcher.round_trip_s
    world.submit(b"a", timeout=100)
    (request,) = world.take()
    world.pass_time(20)
    world.answer(request, replicas=(0, 1))
    assert world.dispatcher.round_trip_s == usual


def test_a_request_goes_to_the_backups_if_the_primary_is_unreachable():
    world = ScriptedClient.registered()
    world.connections.down = {0}
    world.submit(b"a")
    assert world.receivers() == [1, 2, 3]


def test_replies_from_f_plus_one_replicas_reveal_the_new_primary():
    world = ScriptedClient.registered()
    (waiter,) = world.submit(b"a")
    (request,) = world.take()
    world.answer(request, replicas=(1, 2), view=5)
    assert waiter.result is not None
    world.submit(b"b")
    assert world.receivers() == [1]


def test_one_faulty_replica_cannot_redirect_the_client_to_another_primary():
    world = ScriptedClient.registered()
    world.submit(b"a")
    (request,) = world.take()
    world.answer(request, replicas=(3,), view=999)
    world.answer(request, replicas=(1, 2))
    world.submit(b"b")
    assert world.receivers() == [0]


def test_outstanding_requests_are_immediately_resent_to_a_new_primary():
    world = ScriptedClient.registered()
    world.submit(b"a")
    world.submit(b"b")
    first, _ = world.take()
    world.answer(first, replicas=(2, 3), view=1)
    assert world.receivers().count(1) >= 1


def test_overdue_requests_are_sent_to_a_replica_when_it_reconnects():
    world = ScriptedClient.registered()
    world.connections.down = {0, 3}
    world.submit(b"a", timeout=100)
    world.receivers()
    world.connections.down = {3}
    world.dispatcher.on_connected(0, world.now)
    assert world.receivers() == [0]


def test_losing_the_primary_connection_triggers_one_immediate_retransmission_to_the_backups():
    world = ScriptedClient.registered()
    world.submit(b"a", timeout=100)
    world.receivers()
    world.connections.down = {0}
    world.dispatcher.on_disconnected(0, world.now)
    world.dispatcher.on_disconnected(0, world.now)
    assert world.receivers() == [1, 2, 3]


def test_a_broken_connection_to_a_backup_changes_nothing():
    world = ScriptedClient.registered()
    world.submit(b"a", timeout=100)
    world.receivers()
    world.connections.down = {2}
    world.dispatcher.on_disconnected(2, world.now)
    assert world.receivers() == []


# --- timeouts


def test_an_unsent_call_that_times_out_is_reported_as_not_executed():
    world = ScriptedClient.registered()
    world.connections.down = {0, 1, 2}
    (waiter,) = world.submit(b"a", timeout=5)
    world.pass_time(5)
    assert isinstance(waiter.error, Timeout)
    assert not waiter.ambiguous
    world.connections.down = set()
    world.dispatcher.on_connected(0, world.now)
    world.pass_time(60)
    assert world.take() == []


def test_a_call_that_expires_before_the_next_flush_is_not_sent():
    """This happens when the application blocks the event loop, or when the timeout is tiny."""
    world = ScriptedClient.registered()
    (late,), (in_time,) = world.submit(b"a", timeout=5, flush=False), world.submit(b"b", timeout=10, flush=False)
    world.now += 6
    world.dispatcher.flush(world.now)
    assert isinstance(late.error, Timeout)
    assert not late.ambiguous
    assert not in_time.done()
    assert operations(world) == [[b"b"]]


def test_a_sent_call_that_times_out_is_reported_as_possibly_executed():
    world = ScriptedClient.registered()
    (waiter,) = world.submit(b"a", timeout=5)
    world.pass_time(4.9)
    assert not waiter.done()
    world.pass_time(0.1)
    assert isinstance(waiter.error, Timeout)
    assert waiter.ambiguous


def test_a_queued_call_that_times_out_is_reported_as_not_executed():
    world = ScriptedClient.registered(bundles_max=1)
    world.submit(b"a", timeout=100)
    (waiter,) = world.submit(b"b", timeout=5)
    world.pass_time(5)
    assert isinstance(waiter.error, Timeout)
    assert not waiter.ambiguous


def test_each_call_of_a_bundle_has_its_own_timeout():
    world = ScriptedClient.registered()
    (short,) = world.submit(b"a", timeout=3, flush=False)
    (long,) = world.submit(b"b", timeout=6)
    (request,) = world.take()
    world.pass_time(4)
    assert isinstance(short.error, Timeout)
    assert not long.done()
    world.answer(request, replicas=(0, 1))
    assert long.answer.value == b"result of b"


def test_a_cancelled_request_is_retransmitted_until_it_is_answered():
    world = ScriptedClient.registered()
    (waiter,) = world.submit(b"a", timeout=100)
    waiter.cancelled = True
    (request,) = world.take()
    world.pass_time(20)
    assert world.take() == [request]
    world.answer(request, replicas=(0, 1))
    assert world.dispatcher.in_flight == 0


@given(st.lists(st.tuples(st.sampled_from(["submit", "cancel", "answer", "wait"]), st.integers(0, 5)), max_size=40))
def test_cancelled_calls_leave_no_gaps_in_the_request_numbers(steps):
    world = ScriptedClient.registered(bundles_max=2, session_window=3)
    waiters: list[Waiter] = []
    sent: dict[int, Authenticated[Request]] = {}
    answered: set[int] = set()
    for step, which in steps:
        match step:
            case "submit":
                waiters += world.submit(*(b"%d" % i for i in range(which)), timeout=1000, flush=which % 2 == 0)
            case "cancel" if which < len(waiters) and not waiters[which].done():
                waiters[which].cancelled = True
            case "answer" if open_ := sorted(set(sent) - answered):
                number = open_[which % len(open_)]
                world.answer(sent[number], replicas=(0, 1))
                answered.add(number)
            case "wait":
                world.pass_time(which)
        for request in world.take():
            known = sent.setdefault(request.message.number, request)
            assert known.digest == request.digest
        assert sorted(sent) == list(range(1, len(sent) + 1))
        contiguous = next(number for number in range(len(sent) + 2) if number + 1 not in answered)
        assert len(sent) <= contiguous + 3
        assert len(sent) - len(answered) <= 2


# --- overload


def test_a_queued_call_fails_as_overloaded_when_replicas_report_overload():
    world = ScriptedClient.registered(bundles_max=1)
    (sent,) = world.submit(b"a", timeout=5)
    (waiting,) = world.submit(b"b", timeout=5)
    world.refuse(world.take()[0], replicas=(0, 2))
    world.pass_time(5)
    assert isinstance(waiting.error, Overloaded)
    assert isinstance(sent.error, Timeout)
    assert sent.ambiguous
    assert "overloaded" in str(sent.error)


def refuse_for_disk(world: ScriptedClient, request):
    """Return the no-op that takes the request's place."""
    world.refuse(request, replicas=(0,), reason="no disk space")
    assert world.receivers() == [0, 1, 2, 3]
    world.refuse(request, replicas=(1, 2, 3), reason="no disk space")
    (nothing,) = world.take()
    assert (nothing.message.number, nothing.message.operations) == (request.message.number, (b"",))
    return nothing


def test_a_call_refused_for_disk_space_fails_and_unblocks_the_next_call():
    world = ScriptedClient.registered(bundles_max=1)
    (put,), _ = world.submit(b"put"), world.submit(b"delete")
    world.answer(refuse_for_disk(world, *world.take()), replicas=(0, 1))
    assert isinstance(put.error, ApplicationError)
    assert put.error.code == "disk_full"
    assert [request.message.operations for request in world.take()] == [(b"delete",)]


def test_a_call_that_executes_despite_refusals_returns_its_result():
    world = ScriptedClient.registered()
    (put,), (request,) = world.submit(b"put"), world.take()
    refuse_for_disk(world, request)
    world.answer(request, replicas=(2, 3))
    assert put.answer.value == b"result of put"


def test_a_call_withdrawn_for_disk_space_is_ambiguous_if_results_were_discarded():
    world = ScriptedClient.registered()
    (put,), (request,) = world.submit(b"put"), world.take()
    refuse_for_disk(world, request)
    world.answer(request, status=ReplyStatus.RESULT_DISCARDED, replicas=(1, 2))
    assert isinstance(put.error, Timeout)
    assert put.ambiguous


def test_a_refused_call_stays_ambiguous_until_its_replacement_no_op_executes():
    world = ScriptedClient.registered()
    (put,) = world.submit(b"put", timeout=5)
    refuse_for_disk(world, *world.take())
    world.pass_time(5)
    assert put.ambiguous
    assert "no disk space" in str(put.error)


def test_bundled_calls_refused_for_disk_space_are_retried_individually():
    world = ScriptedClient.registered()
    waiters = world.submit(b"put", b"renewal")
    world.answer(refuse_for_disk(world, *world.take()), replicas=(0, 1))
    assert [request.message.operations for request in world.take()] == [(b"put",), (b"renewal",)]
    assert not any(waiter.done() for waiter in waiters)


def test_a_renewal_does_not_queue_behind_individually_retried_puts():
    world = ScriptedClient.registered(bundles_max=1)
    world.submit(*[b"a put of a value"] * 50)
    nothing = refuse_for_disk(world, *world.take())
    world.submit(b"renewal")
    world.answer(nothing, replicas=(0, 1))
    assert [request.message.operations for request in world.take()] == [(b"renewal",)]


def test_withdrawing_a_request_requires_disk_space_refusals_from_f_plus_one_replicas():
    world = ScriptedClient.registered()
    world.submit(b"put")
    (request,) = world.take()
    world.refuse(request, replicas=(3, 3, 3), reason="no disk space")
    world.refuse(request, replicas=(0,), reason="overloaded")
    assert world.take() == [request]
    world.refuse(request, replicas=(1,), reason="no disk space")
    assert [each.message.operations for each in world.take()] == [(b"",)]


def test_a_refused_request_is_sent_again_later_and_may_succeed():
    world = ScriptedClient.registered()
    (waiter,) = world.submit(b"a", timeout=100)
    (request,) = world.take()
    world.refuse(request, replicas=range(4))
    world.pass_time(10)
    assert world.take() == [request]
    world.answer(request, replicas=(0, 1))
    assert waiter.result is not None


def test_repeated_refusals_from_a_faulty_replica_do_not_prevent_retransmission():
    """One correct replica is briefly overloaded; all other refusals come from replica 3."""
    world = ScriptedClient.registered()
    (waiter,) = world.submit(b"a", timeout=60.0)
    (request,) = world.take()
    world.refuse(request, replicas=(0, 3))
    for _ in range(20):
        world.pass_time(0.5)
        world.refuse(request, replicas=(3,))
    assert world.take() == [request]
    world.answer(request, replicas=(0, 1))
    assert waiter.answer.value == b"result of a"


@pytest.mark.parametrize(("replicas", "reason"), [((3, 3, 3), "overloaded"), ((0, 1, 2), "something else")])
def test_overload_is_not_reported_for_one_replica_or_for_unrelated_refusals(replicas, reason):
    world = ScriptedClient.registered(bundles_max=1)
    world.submit(b"a", timeout=5)
    (waiting,) = world.submit(b"b", timeout=5)
    world.refuse(world.take()[0], replicas=replicas, reason=reason)
    world.pass_time(5)
    assert isinstance(waiting.error, Timeout)


# --- closing


def test_closing_fails_every_call_and_says_which_may_have_executed():
    world = ScriptedClient.registered(bundles_max=1)
    (sent,) = world.submit(b"a")
    (waiting,) = world.submit(b"b")
    world.dispatcher.close(lambda ambiguous: ClientClosed("closed", ambiguous=ambiguous))
    (late,) = world.submit(b"c")
    assert [type(w.error) for w in (sent, waiting, late)] == [ClientClosed] * 3
    assert [w.ambiguous for w in (sent, waiting, late)] == [True, False, False]


def test_each_rejected_call_raises_a_separate_exception_object():
    """A shared error would keep the stack of every caller."""
    world = ScriptedClient.registered()
    world.dispatcher.close(lambda ambiguous: ClientClosed("closed", ambiguous=ambiguous))
    first, second = world.submit(b"a", b"b")
    assert isinstance(first.error, ClientClosed)
    assert first.error is not second.error


def withdrawn(
    world: ScriptedClient, reason: str = Rejection.UPGRADE_REFUSED
) -> tuple[Waiter, Authenticated[Request], Authenticated[Request]]:
    """Submit a call that f+1 replicas refuse to order; return its waiter, its request and the replacement no-op."""
    (waiter,) = world.submit(b"a")
    request = world.connections.sent[-1][1]
    world.refuse(request, replicas=[3], reason=reason)
    assert world.connections.sent[-1][1] == request
    world.refuse(request, replicas=[1, 2], reason=reason)
    instead = world.connections.sent[-1][1]
    assert not waiter.done()
    return waiter, request, instead


def test_a_request_that_requires_an_upgrade_fails_without_blocking_the_session() -> None:
    world = ScriptedClient.registered()
    waiter, request, instead = withdrawn(world)
    assert instead.message.number == request.message.number
    assert (instead.message.kind, instead.message.operations) == (RequestKind.NO_OP, (b"",))
    world.answer(instead, results=(encode_error("no_revocations", ""),), replicas=(0, 1))
    assert isinstance(waiter.error, UpgradeRefused)
    assert world.dispatcher.in_flight == 0


def test_a_request_refused_only_by_lagging_replicas_returns_its_result() -> None:
    """Regression: the client reported the request as not executed, and retransmitted its number forever."""
    world = ScriptedClient.registered()
    waiter, request, _ = withdrawn(world)
    world.answer(request, replicas=(0, 2))
    assert waiter.answer.value == b"result of a"
    assert world.dispatcher.in_flight == 0


def test_a_withdrawn_request_is_ambiguous_if_its_result_was_discarded() -> None:
    world = ScriptedClient.registered()
    waiter, _, instead = withdrawn(world)
    world.answer(instead, status=ReplyStatus.RESULT_DISCARDED, replicas=(0, 1))
    assert waiter.ambiguous


def test_replicas_of_the_next_epoch_can_answer_a_withdrawn_request() -> None:
    world = ScriptedClient.registered()
    waiter, request, _ = withdrawn(world)
    cluster = cluster_of(Parameters(n=5), epoch=1)
    world.dispatcher.enter_epoch(Epochs((cluster,)), KeySigner(KEY, cluster.domain))
    world.answer(request, replicas=(3, 4))
    assert waiter.answer.value == b"result of a"


# --- large requests without a session


def test_a_call_refused_after_session_eviction_fails_and_the_client_registers_again() -> None:
    world = ScriptedClient.registered()
    waiter, request, instead = withdrawn(world, Rejection.NO_SESSION)
    assert (instead.message.number, instead.message.operations) == (request.message.number, (b"",))
    world.answer(instead, status=ReplyStatus.UNKNOWN_SESSION, replicas=(0, 1))
    assert isinstance(waiter.error, SessionLost)
    assert world.take()[-1].message.kind is RequestKind.REGISTER


def test_a_call_refused_by_lagging_replicas_is_resent_with_a_new_number() -> None:
    world = ScriptedClient.registered()
    waiter, request, instead = withdrawn(world, Rejection.NO_SESSION)
    world.take()
    world.answer(instead, results=(encode_error("no_revocations", ""),), replicas=(0, 1))
    (again,) = world.take()
    assert (again.message.number, again.message.operations) == (request.message.number + 1, (b"a",))
    world.answer(again, replicas=(0, 1))
    assert waiter.answer.value == b"result of a"


def test_a_withdrawn_call_is_not_resent_if_other_replicas_ordered_it() -> None:
    world = ScriptedClient.registered()
    waiter, request, _ = withdrawn(world, Rejection.NO_SESSION)
    world.take()
    world.answer(request, replicas=(0, 2))
    world.pass_time(5)
    assert waiter.answer.value == b"result of a"
    assert not world.take()


# --- the first retransmission


def first_pause_s(operation: bytes, retry: RetryPolicy) -> float:
    """Return the first retry delay, before jitter, of a client that has not measured a round trip yet."""
    world = ScriptedClient.registered(retry=retry)
    world.submit(operation)
    world.take()
    while not world.connections.sent:
        world.pass_time(0.001)
    assert world.receivers() == [0, 1, 2, 3]
    return world.now - 100


@pytest.mark.parametrize("jitter", [0, 0.25, 0.9])
def test_a_small_request_is_broadcast_within_a_quarter_of_the_request_timeout(jitter) -> None:
    """Otherwise a primary that answers slowly would teach the client to wait longer."""
    assert first_pause_s(b"a", RetryPolicy(jitter=jitter)) * (1 + jitter) == pytest.approx(QUARTER_S, abs=0.003)


def test_a_large_request_waits_longer_before_its_first_retransmission() -> None:
    assert first_pause_s(bytes(100_000), RetryPolicy()) > QUARTER_S + 0.1


def test_a_configured_first_retry_delay_also_applies_to_small_requests() -> None:
    assert first_pause_s(b"a", RetryPolicy(first_s=3)) == pytest.approx(3, abs=0.003)


def test_a_registration_that_became_too_old_during_an_outage_is_repeated():
    world = ScriptedClient()
    world.dispatcher.flush(world.now)
    world.pass_time(IDLE_S + 1)
    world.answer(world.take()[0], status=ReplyStatus.REFUSED, results=(REGISTRATION_NOT_RECENT,), replicas=(0, 1))
    world.register()
    assert world.dispatcher.session == SESSION


def test_a_call_goes_to_the_new_primary_once_a_weak_quorum_has_announced_its_view():
    world = ScriptedClient.registered()
    world.submit(b"a")
    world.receivers()
    world.reply(_NO_OUTCOME, 3, view=7)
    assert (world.dispatcher.view, world.receivers()) == (0, [])
    world.reply(_NO_OUTCOME, 2, view=1)
    assert (world.dispatcher.view, world.receivers()) == (1, [1])
