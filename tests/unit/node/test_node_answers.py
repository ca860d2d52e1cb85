"""Answers without ordering: only while the state is readable, and no proof of a key that the service hides."""

from collections.abc import Callable
from hashlib import sha256
from itertools import count
from types import SimpleNamespace
from typing import Any, cast

import pytest

from bft.codec import (
    Inspect,
    Inspection,
    Limits,
    MessageType,
    ProofAnswer,
    Prove,
    Query,
    QueryAnswer,
    Watch,
    decode_body,
    encode_frame,
)
from bft.codec.limits import QUERY_BYTES
from bft.core.effects import Rejection
from bft.core.events import Instant
from bft.execution.replicated_state import ReplicatedState
from bft.kv import KeyValue, encode_events, encode_get, encode_put, encode_status, stored_key
from bft.node.answers import Answers
from bft.node.gate import ClientQuery, StateQuestion
from bft.node.outgoing import Round
from bft.protocol.messages import CheckpointCertificate, FetchState, Refusal, StateChunk
from bft.protocol.parameters import Parameters
from bft.scheduling.fair_share import FairShare
from tests.paper.stage import Stage
from tests.unit.client.world import cluster_of


class Ada:
    """The connection of a client."""

    is_open = True
    certificate = SimpleNamespace(
        subject_identity=SimpleNamespace(name="ada"), public_key=SimpleNamespace(raw=bytes(32))
    )


def replica(
    sent: list[bytes], *, readable: bool = True, on_flush: Callable[[], object] = lambda: None, value: bytes = b"v"
) -> tuple[Answers, SimpleNamespace]:
    """A replica with a single entry, `k`, in the state at the stable checkpoint 4, and the replica's core."""
    state = ReplicatedState(KeyValue())
    state.apply(encode_put(b"k", value), client=bytes(32), client_name="ada", seq=4, time_ns=1)
    root, stage = state.checkpoint(4), Stage(n=4, me=1)
    stable = CheckpointCertificate(tuple(stage.checkpoint(replica, seq=4, root=root) for replica in (0, 2, 3)))
    core = SimpleNamespace(readable=readable, last_executed=4, last_prepared=4, stable=stable)
    clients = SimpleNamespace(send_on=lambda _, frame: sent.append(frame), flush=on_flush)
    parts = (cluster_of(Parameters(n=4)), cast("Any", core), state, cast("Any", clients))
    return Answers(*parts, lambda: None, status=lambda: b"{}", shares=FairShare()), core


def answers_to(query: Query | Watch | Prove | Inspect, *, readable: bool = True, value: bytes = b"v") -> list[bytes]:
    """The frames with which a replica answers at once."""
    sent: list[bytes] = []
    answers, _ = replica(sent, readable=readable, value=value)
    round_ = Round()
    answers.answer(ClientQuery(cast("Any", Ada()), query), round_)
    return sent + [frame for _, frame in round_.to_connections]


def decoded(frame: bytes) -> QueryAnswer:
    answer: QueryAnswer = decode_body(MessageType.QUERY_ANSWER, frame[6:], Limits.of(Parameters(n=4))).unverified
    return answer


def test_a_replica_that_is_not_designated_sends_a_digest_in_place_of_a_large_result_only():
    operations = encode_get(b"k"), encode_get(b"none")
    (large, short), abridged = [
        decoded(*answers_to(Query(7, operations, in_full), value=bytes(5000))).results for in_full in (True, False)
    ]
    assert len(large) > 5000
    assert abridged == (b"\x02" + sha256(large).digest(), short)


@pytest.mark.parametrize("in_full", [True, False])
def test_an_answer_ends_where_the_results_of_a_request_would(in_full):
    (frame,) = answers_to(Query(7, (encode_get(b"k"),) * 100, in_full), value=bytes(400_000))
    assert len(decoded(frame).results) == 3


def test_an_answer_ends_when_short_results_took_much_work():
    class Busy(KeyValue):
        def query(self, ctx, operation):
            for _ in range(400):
                ctx.store.get(b"none")
            return b""

    assert len(ReplicatedState(Busy()).query_all([b""] * 100, client=b"", client_name="ada", budget=1 << 20)) == 3


@pytest.mark.parametrize("query", [Query(7, (encode_get(b"k"),)), Watch(0, 7, 0, encode_get(b"k"))])
def test_a_replica_that_may_not_be_read_from_answers_no_query(query):
    """The replica forgot its progress: a quorum of fast reads with its answer may miss an acknowledged write."""
    assert len(answers_to(query)) == 1
    assert answers_to(query, readable=False) == []


def test_news_that_a_watch_finds_at_once_leaves_at_once():
    """The answer waited for the next round with something to send: up to a second in an idle cluster."""
    queued: list[bytes] = []
    left: list[bytes] = []
    answers, _ = replica(queued, on_flush=lambda: left.extend(queued))
    answers.answer(ClientQuery(cast("Any", Ada()), Watch(0, 7, 9000, encode_events(1))), Round())
    assert len(left) == 1


async def test_a_watch_that_comes_while_a_replica_may_not_be_read_from_is_answered_when_it_may():
    sent: list[bytes] = []
    answers, core = replica(sent, readable=False)
    answers.answer(ClientQuery(cast("Any", Ada()), Watch(0, 7, 9000, encode_get(b"k"))), Round())
    answers.serve(Instant(0, 0))
    assert (sent, bool(answers)) == ([], False)
    core.readable = True
    assert answers  # brings a round
    answers.serve(Instant(0, 0))
    answers.watches.close()
    assert sent == answers_to(Watch(0, 7, 0, encode_get(b"k")))


def test_what_the_service_keeps_back_is_not_told_by_a_proof():
    nothing = [encode_frame(ProofAnswer(7, b""))]
    assert answers_to(Prove(7, stored_key(b"k"))) != nothing
    assert answers_to(Prove(7, b"t")) == nothing


@pytest.mark.parametrize("condition", [{}, {"readable": False}])
def test_an_administrator_is_told_the_status_in_every_condition(condition):
    assert answers_to(Inspect(7), **condition) == [encode_frame(Inspection(7, b"{}"))]


def test_a_query_is_answered_after_all_that_the_replica_had_prepared():
    """Otherwise a client misses a write whose result faster replicas already gave to other clients."""
    answers, core = replica([])
    core.last_prepared = 6
    round_ = Round()
    answers.answer(ClientQuery(cast("Any", Ada()), Query(7, (encode_status(),))), round_)
    for core.last_executed in (5, 6):
        assert not round_.to_connections
        answers.answer_early(round_)
    assert len(round_.to_connections) == 1


def test_the_queries_of_one_client_that_wait_take_little_memory_and_the_latest_stay():
    answers, core = replica([])
    core.last_prepared, connection, round_ = 5, cast("Any", Ada()), Round()
    for nonce in range(10):
        answers.answer(ClientQuery(connection, Query(nonce, (bytes(QUERY_BYTES),))), round_)
    core.last_executed = 5
    while answers.early_due_ns is not None:  # one call answers for a bounded time
        answers.answer_early(round_)
    assert [decoded(frame).nonce for _, frame in round_.to_connections] == [7, 8, 9]


def test_a_client_cannot_fill_the_memory_with_queries_that_wait():
    """While nothing is executed, each new connection left its queries here."""
    answers, core = replica([])
    core.last_prepared, connection, round_ = 5, cast("Any", Ada()), Round()
    answers.answer(ClientQuery(connection, Query(7, (encode_status(),))), round_)
    answers.forget(connection)
    other = cast("Any", Ada())
    answers.answer(ClientQuery(other, Query(7, (encode_status(),))), round_)
    core.last_executed = 5
    answers.answer_early(round_)
    assert [connection for connection, _ in round_.to_connections] == [other]


def test_queries_that_waited_are_answered_a_few_at_a_time_and_those_of_each_client_in_turn(monkeypatch):
    """A thousand of one client, which took a millisecond each, held up the replica for half a second after a batch."""
    clock = count(1_000_000, 1_000_000)
    time = SimpleNamespace(monotonic_ns=lambda: next(clock), thread_time_ns=lambda: 0)
    monkeypatch.setattr("bft.node.answers.time", time)
    answers, core = replica([])
    core.last_prepared, round_ = 5, Round()
    greedy, modest = cast("Any", Ada()), cast("Any", Ada())
    for connection in (*[greedy] * 10, modest):
        answers.answer(ClientQuery(connection, Query(7, (encode_status(),))), round_)
    assert answers.early_due_ns is None
    core.last_executed = 5
    answers.answer_early(round_)
    assert [connection for connection, _ in round_.to_connections] == [greedy, modest]
    while answers.early_due_ns is not None:
        answers.answer_early(round_)
    assert len(round_.to_connections) == 11


def test_a_question_for_a_backup_is_refused_if_the_right_is_lost_while_the_question_waits(monkeypatch):
    """Otherwise the answer could be from a checkpoint that the replica took after the loss."""
    sent: list[bytes] = []
    answers, core = replica(sent)
    core.read_state = lambda question, _: StateChunk(question.seq, ())
    answers.ask(StateQuestion(cast("Any", Ada()), FetchState(8, (b"",))))
    monkeypatch.setattr(ReplicatedState, "may_read_all_state", lambda *_: False)
    answers.serve(Instant(0, 0))
    assert sent == [encode_frame(Refusal(0, 0, Rejection.NO_RIGHT))]
