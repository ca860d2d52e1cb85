"""A replica declines a fast read that would see an old date, so that the client orders it."""

import pytest

from bft import kv
from bft.common.codec import Query, QueryAnswer, Replies
from bft.execution.reads import DATE_AGE_MAX_NS
from bft.protocol.contract.results import DECLINED, encode_ok, has_code, is_ok
from bft.protocol.messages import Request, RequestKind
from bft.protocol.parameters import SECOND
from bft.service import DENIED, StateMachine
from tests.helpers.services.almanac import Almanac
from tests.unit.replica.rounds.machine import Machine
from tests.unit.replica.rounds.reading import prepare_a_batch

DATE = Almanac.date_ns.encode()
TIMELESS = Almanac.timeless.encode()


def started(service: StateMachine) -> Machine:
    machine = Machine(service=service)
    del machine.state.reads.answer  # the machine's own method ignores the context
    machine.session(machine.client("first"))
    return machine


@pytest.fixture
def idle() -> Machine:
    machine = started(Almanac())
    machine.run(DATE_AGE_MAX_NS + SECOND)
    return machine


def answers(machine: Machine, *operations: bytes) -> tuple[bytes, ...]:
    ada = machine.client()
    ada.say(Query(1, operations))
    machine.run()
    (answer,) = ada.heard(QueryAnswer)
    results: tuple[bytes, ...] = answer.results
    return results


@pytest.mark.parametrize("name", ["year", "date_ns", "clock_ns", "year_of_a_copy", "too_early"])
def test_a_query_that_reads_an_old_time_is_declined(idle, name):
    assert answers(idle, getattr(Almanac, name).encode()) == (DECLINED,)


def test_a_query_that_reads_a_recent_date_is_answered():
    machine = started(Almanac())
    date_ns = machine.time_ns()
    machine.run(DATE_AGE_MAX_NS // 2)
    assert answers(machine, DATE) == (encode_ok(b"%d" % date_ns),)


def test_the_other_queries_of_the_same_message_are_answered(idle):
    assert answers(idle, TIMELESS, DATE, TIMELESS) == (encode_ok(b"7"), DECLINED, encode_ok(b"7"))


def test_a_client_without_the_role_is_refused_and_has_nothing_to_order(idle):
    assert has_code(answers(idle, Almanac.guarded_year.encode())[0], DENIED)


def test_a_declined_query_does_not_count_as_a_failure(idle):
    answers(idle, DATE, TIMELESS)
    assert idle.state.calls.counts == {("timeless", True): 1}


def test_a_query_that_waited_for_a_batch_with_an_old_date_is_declined(idle):
    proposal = prepare_a_batch(idle)
    idle.now_ns += DATE_AGE_MAX_NS + 1
    (ada := idle.client()).say(Query(1, (DATE,)))
    idle.run()
    idle.finish(proposal)
    idle.run()
    assert [answer.results for answer in ada.heard(QueryAnswer)] == [(DECLINED,)]


def test_an_ordered_query_is_answered_even_if_the_primary_holds_the_date_back(idle):
    ada = idle.client()
    session = idle.session(ada)
    proposal = idle.propose(idle.registry.mint(Request(ada.remote.key, session, 9, 0, RequestKind.QUERY, (DATE,))))
    idle.now_ns += idle.parameters.clock_bound_ns // 2
    idle.prepare(proposal)
    idle.finish(proposal)
    idle.run()
    assert ada.heard(Replies)[-1].replies[0].outcome.results == (encode_ok(b"%d" % proposal.batch.time_ns),)
    assert answers(idle, DATE) == (DECLINED,)


def test_keys_are_read_without_ordering_on_an_idle_cluster():
    machine = started(kv.KeyValue())
    machine.write(kv.encode_put(b"key", b"value", 3600))
    machine.run(DATE_AGE_MAX_NS + SECOND)
    results = answers(machine, kv.encode_get(b"key"), kv.encode_range(), kv.encode_status())
    assert list(map(is_ok, results)) == [True] * 3
