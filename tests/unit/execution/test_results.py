"""Clients cannot inflate results or the replicated state, and a result is resent only when its client asks."""

from typing import Any

import pytest

from bft.common.codec import Limits, MessageType
from bft.consensus.effects import SendReply
from bft.consensus.events import ClientRequest
from bft.kv import Range, encode_events, encode_get, encode_put, encode_txn
from bft.protocol.messages import Authenticated, Proposal, ReplyStatus, Request
from bft.protocol.rules.prices import SMALL
from bft.state.system_records import SystemRecord
from tests.helpers.consensus.requests import operation, outcomes, register
from tests.helpers.consensus.stage import TENANT, Stage, sent


def results_of_a_bundle_of_gets(count: int) -> tuple[Stage, list[Any]]:
    """One short request with `count` gets of a value of a megabyte, which any client may send."""
    stage = Stage(n=4, me=1, checkpoint_interval=3, pipeline_depth=4)
    stage.order(1, register())
    stage.order(2, operation(1, encode_put(b"k", bytes(1_000_000))))
    happened = stage.order(3, operation(2, *[encode_get(b"k")] * count))
    return stage, happened


def test_the_results_of_one_bundle_are_bounded() -> None:
    """Otherwise one request of 7 KiB could cost every replica 2 GiB: 1024 operations times 2 MiB a result."""
    _, happened = results_of_a_bundle_of_gets(64)
    (outcome,) = outcomes(happened)
    assert sum(len(result) for result in outcome.results) <= 4 << 20


@pytest.mark.parametrize("search", [encode_events(1, b"z", b"z"), encode_txn([], [Range()] * 40)])
def test_a_bundle_of_expensive_searches_is_cut_short(search: bytes) -> None:
    """One small request with 1024 searches that find nothing, or too much, held up every replica for 5 to 30 s."""
    stage = Stage(n=4, me=1, checkpoint_interval=64, pipeline_depth=4)
    stage.order(1, register())
    puts = [encode_put(b"%d" % number, b"") for number in range(1000)]
    stage.order(2, operation(1, *puts))
    happened = stage.order(3, operation(2, *[search] * 1024))
    (outcome,) = outcomes(happened)
    assert 1 <= len(outcome.results) <= 64


def test_a_request_after_a_long_search_waits_for_the_next_batch() -> None:
    stage = Stage(n=4, me=1, checkpoint_interval=64, pipeline_depth=4, batch_cost_max=SMALL)
    stage.order(1, register())
    stage.order(2, operation(1, *[encode_put(b"%d" % number, b"") for number in range(1000)]))
    happened = stage.order(3, operation(2, encode_txn([], [Range()] * 40)), operation(3, encode_get(b"1")))
    assert [outcome.number for outcome in outcomes(happened)] == [2]


def test_every_record_of_the_state_fits_into_a_state_chunk() -> None:
    """Otherwise one client's cached results could block a lagging replica's state transfer forever."""
    stage, _ = results_of_a_bundle_of_gets(8)
    limit = Limits.of(stage.parameters).peer[MessageType.STATE_CHUNK]
    records = [record for kind in SystemRecord for record in stage.executor.state.records.items(kind)]
    assert max(len(value) for _, value in records) <= limit


def test_a_request_over_the_batch_budget_is_executed_in_the_next_batch() -> None:
    """A client's large results must not cost the request of another client its place."""
    stage = Stage(n=4, me=1, checkpoint_interval=64, pipeline_depth=4, batch_cost_max=SMALL)
    stage.order(1, register())
    stage.order(2, operation(1, encode_put(b"k", bytes(200_000))))
    gets = [operation(number, encode_get(b"k")) for number in (2, 3)]
    happened = stage.order(3, *gets)
    happened += stage.order(4, gets[1])
    assert [(outcome.number, outcome.seq) for outcome in outcomes(happened)] == [(2, 3), (3, 4)]


def test_a_primary_reproposes_requests_that_exceeded_the_batch_budget() -> None:
    """Otherwise they would wait until the backups suspect the primary."""
    stage = Stage(n=4, me=0, checkpoint_interval=64, batch_cost_max=SMALL)
    agree(stage, register())
    agree(stage, operation(1, encode_put(b"k", bytes(200_000))))
    gets = [operation(number, encode_get(b"k")) for number in (2, 3)]
    (following,) = sent(agree(stage, *gets), Proposal)
    assert following.batch.requests == (gets[1],)


def agree(stage: Stage, *requests: Authenticated[Request]) -> list[Any]:
    """Have the primary propose the requests in one batch, deliver the votes, and return the last vote's effects."""
    for request in requests:
        stage.replica.absorb(ClientRequest(request, TENANT), stage.now)
    (proposal,) = sent(stage.replica.settle(stage.now), Proposal)
    header = proposal.header.message
    assert proposal.batch.requests == requests
    for replica in (1, 2):
        stage.receive(replica, stage.prepare(replica, seq=header.seq, digest=header.digest))
    stage.receive(1, stage.commit(1, seq=header.seq, digest=header.digest))
    return stage.receive(2, stage.commit(2, seq=header.seq, digest=header.digest))


def test_a_cached_result_is_resent_only_when_the_client_asks_directly() -> None:
    """Otherwise a faulty replica could relay an old 100-byte request to make every replica resend a megabyte."""
    stage, _ = results_of_a_bundle_of_gets(1)
    again = operation(2, encode_get(b"k"))
    assert not [e for e in stage.receive(3, again) if isinstance(e, SendReply)]
    assert [e for e in stage.step(ClientRequest(again, TENANT)) if isinstance(e, SendReply)]


def test_retrying_a_request_whose_result_was_dropped_returns_result_discarded():
    """Otherwise the client would retry forever, and its session window would fill up."""
    stage = Stage(n=4, me=1, session_reply_bytes_max=0)
    stage.commit_batch(1)
    happened = stage.step(ClientRequest(stage.request(1), TENANT))
    (outcome,) = outcomes(happened)
    assert (outcome.status, outcome.seq) == (ReplyStatus.RESULT_DISCARDED, 0)


def test_a_relayed_retry_gets_no_result_discarded_reply():
    stage = Stage(n=4, me=1, session_reply_bytes_max=0)
    stage.commit_batch(1)
    happened = stage.receive(2, stage.request(1))
    assert not [e for e in happened if isinstance(e, SendReply)]
