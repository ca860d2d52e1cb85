"""Fast reads in the SDK: batching, which replica sends large results, and the fallback to ordered reads."""

import asyncio
import math
from collections.abc import Callable
from hashlib import sha256
from unittest.mock import Mock

import pytest

from bft.client import ReplicasDisagree, _fast_reads
from bft.client._deadline_timer import DeadlineTimer
from bft.client._fast_reads import FLIGHTS_MAX, FastReader
from bft.client.protocol.latest_seen import LatestSeen
from bft.client.protocol.read_collector import ATTEMPTS_MAX
from bft.common.codec import Limits, MessageType, Query, QueryAnswer, decode_body
from bft.common.codec.sizes import QUERY_BYTES, QUERY_OPERATIONS
from bft.protocol.contract.canonical import DESCRIBE
from bft.protocol.contract.results import DECLINED, abridge
from bft.protocol.parameters import Parameters
from bft.protocol.quorum import Quorums
from tests.helpers.nodes.fake_replicas import until

pytestmark = pytest.mark.usefixtures("simulated_clock")

LIMITS = Limits.of(Parameters(n=4))
LARGE = bytes(5000)
Behaviour = Callable[[Query], QueryAnswer | None]


def echoing(seq: int = 5, *, suffix: bytes = b"", results_max: int = QUERY_OPERATIONS) -> Behaviour:
    def answer(query: Query) -> QueryAnswer:
        results = [operation + suffix for operation in query.operations[:results_max]]
        return QueryAnswer(query.nonce, seq, tuple(results if query.in_full else map(abridge, results)))

    return answer


def declining(query: Query) -> QueryAnswer:
    results = [DECLINED if operation == b"date" else operation for operation in query.operations]
    return QueryAnswer(query.nonce, 5, tuple(results))


def silent(_: Query) -> None:
    return None


class Replicas:
    """Four connections; each replica answers as scripted in the next event loop iteration, replica 0 first."""

    def __init__(self, *behaviours: Behaviour) -> None:
        self.behaviours = [*behaviours, *[echoing()] * (4 - len(behaviours))]
        self.queries: list[list[Query]] = [[], [], [], []]
        self.delays_s = [0.0] * 4
        self.down: set[int] = set()
        self.dialling: set[int] = set()
        self.seen = LatestSeen(Quorums.of(4))
        self.rollbacks: list[tuple[int, int]] = []
        self.contradicted: set[int] = set()
        self.reader = FastReader(
            Quorums.of(4),
            self,
            self.seen,
            lambda *seqs: self.rollbacks.append(seqs),
            on_contradicted=self.contradicted.add,
        )

    def read(self, operation: bytes, until: float = math.inf):
        return self.reader.read(operation, until=until)

    async def results(self, *operations: bytes) -> list[bytes | None]:
        async with asyncio.timeout(20):
            return [agreed and agreed.result for agreed in await asyncio.gather(*map(self.read, operations))]

    def send(self, replica: int, frame: bytes) -> None:
        if replica in self.dialling:
            return
        query = decode_body(MessageType.QUERY, frame[6:], LIMITS).unverified
        self.queries[replica].append(query)
        if (answer := self.behaviours[replica](query)) is not None:
            asyncio.get_running_loop().call_later(self.delays_s[replica], self.reader.on_answer, replica, answer)

    def may_answer(self, replica: int) -> bool:
        return replica not in self.down


@pytest.fixture(autouse=True)
def _replica_0_is_designated_and_no_attempt_times_out(monkeypatch):
    monkeypatch.setattr("secrets.randbelow", lambda _: 0)
    monkeypatch.setattr(_fast_reads, "TIMEOUT_S", 600)


async def test_concurrent_reads_are_sent_in_one_query():
    replicas = Replicas()
    assert await replicas.results(b"a", b"b", b"c") == [b"a", b"b", b"c"]
    assert [len(queries) for queries in replicas.queries] == [1, 1, 1, 1]


async def test_reads_are_queued_and_batched_at_the_in_flight_query_limit():
    replicas = Replicas(*[silent] * 4)
    reads = []
    for _ in range(FLIGHTS_MAX + 10):
        reads.append(replicas.read(b"a"))
        await asyncio.sleep(0)
    replicas.behaviours = [echoing()] * 4
    for replica, queries in enumerate(replicas.queries):
        replicas.reader.on_answer(replica, QueryAnswer(queries[0].nonce, 5, (b"a",)))
    await reads[-1]
    assert [len(query.operations) for query in replicas.queries[0]] == [*[1] * FLIGHTS_MAX, 10]


async def test_queries_respect_the_size_limits_and_oversized_reads_fall_back_to_ordering():
    fitting = [b"a"] * (QUERY_OPERATIONS + 1) + [bytes(QUERY_BYTES)] * 2
    assert await Replicas().results(*fitting, bytes(QUERY_BYTES + 1)) == [*fitting, None]


async def test_reads_omitted_from_answers_are_resent_beyond_the_attempt_limit():
    operations = [b"%d" % number for number in range(3 * ATTEMPTS_MAX)]
    assert await Replicas(*[echoing(results_max=1)] * 4).results(*operations) == operations


async def test_one_replica_sends_a_large_result_and_the_others_digests():
    replicas = Replicas()
    assert await replicas.results(LARGE) == [LARGE]
    assert [query.in_full for (query,) in replicas.queries] == [True, False, False, False]


@pytest.mark.parametrize("fault", [silent, echoing(suffix=b"lie"), echoing(results_max=1)])
async def test_a_faulty_designated_replica_causes_only_one_retry(fault):
    replicas = Replicas(fault)
    for _ in range(5):
        assert await replicas.results(b"a", LARGE) == [b"a", LARGE]
    assert [query.in_full for query in replicas.queries[1]] == [False, *[True] * 5]


async def test_a_large_result_arriving_shortly_after_its_digests_is_not_requested_again():
    replicas = Replicas(silent)
    replicas.delays_s[1:] = [0.3] * 3
    reading = replicas.read(LARGE)
    await asyncio.sleep(0.35)
    replicas.reader.on_answer(0, QueryAnswer(1, 5, (LARGE,)))
    assert await reading == (LARGE, 5)
    assert len(replicas.queries[1]) == 1


async def test_a_disputed_read_is_retried_without_waiting_for_a_silent_replica(monkeypatch):
    monkeypatch.setattr(DeadlineTimer, "set", lambda *_: None)
    replicas = Replicas(silent, echoing(6), *[lambda query: echoing(4 + query.nonce)(query)] * 2)
    assert await replicas.results(b"a") == [b"a"]


async def test_a_late_answer_to_an_earlier_attempt_outvotes_a_faulty_replica():
    replicas = Replicas(silent, lambda query: echoing(2**60)(query) if query.nonce == 1 else None)
    reading = replicas.read(b"a")
    await until(lambda: len(replicas.queries[0]) == 2)
    replicas.reader.on_answer(0, QueryAnswer(1, 5, (b"a",)))
    assert await reading == (b"a", 5)


async def test_a_retry_contains_only_the_undecided_reads():
    def differing(replica: int) -> Behaviour:
        return lambda query: QueryAnswer(1, 5, (b"a", b"%d" % replica)) if query.nonce == 1 else echoing()(query)

    replicas = Replicas(*map(differing, range(4)))
    assert await replicas.results(b"a", b"b") == [b"a", b"b"]
    assert replicas.queries[0][1].operations == (b"b",)


async def test_a_pending_read_is_sent_to_a_replica_once_it_connects():
    replicas = Replicas()
    replicas.dialling = {0, 1}
    reading = replicas.read(b"a")
    await asyncio.sleep(0)
    replicas.dialling.remove(0)
    replicas.reader.on_connected(0)
    assert await reading == (b"a", 5)


async def test_fast_reads_are_suspended_for_a_while_after_a_query_times_out(monkeypatch):
    monkeypatch.setattr(_fast_reads, "TIMEOUT_S", 0.05)
    replicas = Replicas(silent, silent)
    assert await replicas.results(b"a") == [None]
    monkeypatch.setattr(_fast_reads, "TIMEOUT_S", 600)
    replicas.behaviours = [echoing()] * 4
    assert await replicas.results(b"a") == [None]
    assert len(replicas.queries[0]) == 1
    await asyncio.sleep(0.05 * _fast_reads.PAUSE_FACTOR + 0.01)
    assert await replicas.results(b"a") == [b"a"]


async def test_replicas_that_were_behind_are_asked_again():
    replicas = Replicas(echoing(6), *[lambda query: echoing(4 + query.nonce)(query)] * 2)
    replicas.down = {3}
    assert await replicas.read(b"a") == (b"a", 6)
    assert len(replicas.queries[1]) == 2


async def test_persistent_disagreement_falls_back_to_an_ordered_read_without_waiting():
    replicas = Replicas(*[echoing(5 + replica, suffix=b"%d" % replica) for replica in range(4)])
    assert await replicas.results(b"a") == [None]
    assert len(replicas.queries[0]) == ATTEMPTS_MAX


async def test_reads_immediately_fall_back_to_ordering_when_no_quorum_is_connected():
    replicas = Replicas(silent, silent)
    reading = replicas.read(b"a")
    await asyncio.sleep(0)
    replicas.down = {0, 1}
    for replica in replicas.down:
        replicas.reader.on_disconnected(replica)
    assert reading.result() is None
    assert await replicas.results(b"a") == [None]


async def test_queued_reads_also_fall_back_to_ordering_when_a_query_times_out(monkeypatch):
    monkeypatch.setattr(_fast_reads, "TIMEOUT_S", 0.01)
    replicas = Replicas(silent, silent)
    assert set(await replicas.results(*[b"a"] * 5 * QUERY_OPERATIONS)) == {None}
    assert len(replicas.queries[0]) == FLIGHTS_MAX


async def test_a_short_deadline_on_one_read_does_not_affect_other_batched_reads():
    replicas = Replicas(silent, silent)
    patient, hurried = replicas.read(b"a"), replicas.read(b"b", asyncio.get_running_loop().time() + 0.01)
    assert await hurried is None
    replicas.reader.on_answer(0, QueryAnswer(1, 5, (b"a", b"b")))
    assert await patient == (b"a", 5)


async def test_cancelling_a_read_does_not_affect_other_reads():
    replicas = Replicas()
    unsent, sent, kept = [replicas.read(operation) for operation in (b"a", b"b", b"c")]
    unsent.cancel()
    await asyncio.sleep(0)
    sent.cancel()
    assert await kept == (b"c", 5)
    assert replicas.queries[0][0].operations == (b"b", b"c")


async def test_answers_from_the_previous_epoch_cannot_complete_a_read():
    replicas = Replicas()
    reading = replicas.read(b"a")
    await asyncio.sleep(0)
    replicas.reader.enter_epoch(Quorums.of(4))
    assert await reading is None


async def test_a_read_that_detects_a_cluster_rollback_does_not_hang():
    """Regression: the answer that revealed the rollback also decided the read, which then never finished."""
    replicas = Replicas()
    replicas.seen.on_accepted(33)
    assert await replicas.results(b"a") == [None]
    assert replicas.rollbacks == [(33, 5)]


async def test_a_read_that_two_replicas_decline_is_ordered_without_a_retry_or_a_pause():
    replicas = Replicas(declining, declining, echoing(), silent)
    assert await replicas.results(b"date", b"a") == [None, b"a"]
    assert await replicas.results(b"b") == [b"b"]
    assert (len(replicas.queries[0]), replicas.reader.accepted, replicas.reader.fallbacks) == (2, 2, 1)


async def test_one_replica_cannot_have_a_read_ordered_by_declining_it():
    assert await Replicas(declining).results(b"date") == [b"date"]


async def test_one_replica_cannot_have_an_old_date_accepted():
    assert await Replicas(echoing(), declining, declining, declining).results(b"date") == [None]


async def test_a_declined_read_is_ordered_although_the_other_two_answers_differ():
    replicas = Replicas(declining, echoing(), echoing(suffix=b"!"))
    replicas.down = {3}
    assert await replicas.results(b"date") == [None]


async def test_four_different_answers_from_one_batch_fail_the_read_without_ordering_it():
    replicas = Replicas(*[echoing(suffix=bytes([replica])) for replica in range(4)])
    with pytest.raises(ReplicasDisagree, match="after batch 5"):
        await replicas.read(b"a")


async def test_an_overload_of_reads_keeps_the_goodput_and_is_not_ordered():
    replicas = Replicas()
    replicas.reader = FastReader(Quorums.of(4), replicas, replicas.seen, lambda *_: None, reads_max=2)
    replicas.delays_s = [0.2] * 4  # ten reads a second
    loop = asyncio.get_running_loop()

    async def outcome() -> str:
        until = loop.time() + 2
        if await replicas.read(b"a", until):
            return "answered"
        return "ordered" if loop.time() < until - 0.01 else "unsent"

    tasks = []
    for _ in range(600):
        tasks.append(asyncio.create_task(outcome()))
        await asyncio.sleep(1 / 30)
    outcomes = await asyncio.gather(*tasks)
    assert outcomes.count("answered") > 0.8 * 200
    assert "ordered" not in outcomes


async def test_a_late_read_is_sent_once_the_hopeless_read_ahead_of_it_has_expired():
    replicas = Replicas()
    replicas.reader = FastReader(Quorums.of(4), replicas, replicas.seen, lambda *_: None, reads_max=1)
    replicas.delays_s = [1.0] * 4
    await replicas.read(b"measured")
    cancelled = replicas.read(b"cancelled")
    await asyncio.sleep(0.5)
    cancelled.cancel()
    patient = replicas.read(b"patient")
    replicas.read(b"hopeless", asyncio.get_running_loop().time() + 1)
    assert await asyncio.wait_for(patient, 20)


@pytest.mark.parametrize(
    ("last", "operation", "contradicted"),
    [
        pytest.param(echoing(suffix=b"!"), b"a", {3}, id="false"),
        pytest.param(echoing(4, suffix=b"!"), b"a", set(), id="lagging"),
        pytest.param(echoing(results_max=1), b"a", set(), id="truncated"),
        pytest.param(declining, b"date", set(), id="declined"),
        pytest.param(echoing(), LARGE, set(), id="a digest"),
        pytest.param(echoing(suffix=b"!"), DESCRIBE, set(), id="other docstrings"),
    ],
)
async def test_a_late_answer_is_reported_only_if_it_is_false(last, operation, contradicted):
    replicas = Replicas(*[echoing()] * 3, last)
    replicas.delays_s[3] = 0.01
    await replicas.results(operation, b"b")
    await asyncio.sleep(0.02)
    assert replicas.contradicted == contradicted


async def test_a_large_result_is_hashed_once(monkeypatch):
    hashing = Mock(wraps=sha256)
    digest = abridge(LARGE)
    replicas = Replicas(echoing(), *[lambda query: QueryAnswer(query.nonce, 5, (digest,))] * 3)
    monkeypatch.setattr("bft.protocol.contract.results.sha256", hashing)
    assert await replicas.results(LARGE) == [LARGE]
    assert hashing.call_count == 1
