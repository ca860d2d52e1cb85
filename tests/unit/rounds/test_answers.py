"""Queries, watches, proofs and backups: answered from a state that misses no write, at their tenant's cost."""

import pytest

from bft.codec import Defragment, Inspect, Inspection, ProofAnswer, Prove, Query, QueryAnswer, Watch, WatchAnswer
from bft.core.effects import Rejection
from bft.core.replica import Replica
from bft.governance.policy import Policy
from bft.kv import encode_events, encode_get, encode_put, stored_key
from bft.protocol.messages import FetchState, Refusal, StateChunk
from bft.protocol.parameters import MS, SECOND
from bft.rounds.accounts import TENANT_MAX, WAITING
from bft.rounds.answers import WAIT_MAX_NS
from bft.rounds.rounds import SWEEP_NS
from bft.service import DENIED
from bft.service.results import has_code
from bft_crypto.certificates import Role
from tests.unit.rounds.machine import Machine
from tests.unit.rounds.test_outgoing import reach_checkpoint

GET = encode_get(b"key")
NOBODY_MAY_READ = Policy([("access-control",)])


@pytest.fixture
def machine() -> Machine:
    machine = Machine()
    machine.write(encode_put(b"key", bytes(5000)))
    return machine


def watch(machine: Machine, number: int = 1, *, wait_ms: int = 10_000, nonce: int | None = None) -> Watch:
    """A watch of all later changes."""
    return Watch(number, number if nonce is None else nonce, wait_ms, encode_events(machine.state.next_revision + 1))


def prepare_a_batch(machine: Machine):
    machine.prepare(proposal := machine.propose(machine.request(machine.client("other"))))
    machine.run()
    return proposal


# --- queries


def test_a_query_is_answered_after_all_that_the_replica_had_prepared(machine):
    proposal = prepare_a_batch(machine)
    (ada := machine.client()).say(Query(1, (GET,)))
    machine.run()
    assert not ada.sent
    machine.finish(proposal)
    machine.run()
    assert [answer.seq for answer in ada.heard(QueryAnswer)] == [3]
    assert machine.account("ada").used[WAITING] == 0


def test_a_replica_that_is_not_designated_sends_a_digest_in_place_of_a_large_result(machine):
    (ada := machine.client()).say(Query(1, (GET,), in_full=False), Query(2, (GET,)))
    machine.run()
    assert [len(answer.results[0]) > 5000 for answer in ada.sent] == [False, True]


def test_an_answer_ends_where_the_results_of_a_request_would(machine):
    (ada := machine.client()).say(Query(1, (GET,) * 256))
    machine.run()
    assert len(ada.sent[0].results) == pytest.approx(machine.parameters.result_bytes_max / 5000, rel=0.2)


@pytest.mark.parametrize("waits", [False, True])
def test_a_replica_that_may_not_be_read_from_answers_no_query(machine, monkeypatch, waits):
    proposal = prepare_a_batch(machine)
    (ada := machine.client()).say(Query(1, (GET,)))
    if waits:
        machine.run()
    monkeypatch.setattr(Replica, "readable", False)
    machine.finish(proposal)
    machine.run()
    assert not ada.sent


def test_queries_that_wait_fill_only_their_tenants_account_and_its_requests_are_still_read(machine):
    prepare_a_batch(machine)
    mallory = machine.client("mallory")
    for _ in range(200):
        mallory.say(Query(1, (bytes(60_000),)))
    machine.run()
    assert TENANT_MAX[WAITING] // 2 < machine.account("mallory").used[WAITING] <= TENANT_MAX[WAITING]
    assert not mallory.pieces


def test_queries_that_waited_are_answered_a_few_at_a_time_and_those_of_each_tenant_in_turn(machine):
    proposal = prepare_a_batch(machine)
    (mallory := machine.client("mallory")).say(*[Query(1, (GET,))] * 60)
    (ada := machine.client()).say(Query(2, (GET,)))
    machine.run()
    machine.query_ns = MS
    machine.finish(proposal)
    for _ in range(2):
        machine.rounds.run()
    assert (len(mallory.nonces), ada.nonces) == (1, [2])


# --- watches


def test_a_watch_is_answered_at_once_if_there_is_news_and_otherwise_when_there_is(machine):
    (ada := machine.client()).say(Watch(1, 1, 10_000, encode_events(1)), watch(machine, 2))
    machine.run()
    assert ada.nonces == [1]
    machine.write(encode_put(b"key", b""))
    assert ada.nonces == [1, 2]
    assert machine.account("ada").used[WAITING] == 0


def test_the_next_watch_of_a_number_replaces_the_earlier_one(machine):
    (ada := machine.client()).say(watch(machine), watch(machine, nonce=2))
    machine.run()
    machine.write(encode_put(b"key", b""))
    assert ada.nonces == [2]


def test_a_watch_without_patience_ends_the_earlier_one(machine):
    (ada := machine.client()).say(watch(machine), watch(machine, nonce=2, wait_ms=0))
    machine.run()
    assert (ada.nonces, machine.rounds.answers.watches) == ([2], 0)


@pytest.mark.parametrize(("wait_ms", "waits_ns"), [(1000, SECOND), (1 << 40, WAIT_MAX_NS)])
def test_a_watch_is_answered_when_its_patience_or_the_replicas_ends(machine, wait_ms, waits_ns):
    (ada := machine.client()).say(watch(machine, wait_ms=wait_ms))
    machine.run(waits_ns - 1)
    assert not ada.sent
    machine.run(SWEEP_NS + 1)
    assert ada.nonces == [1]


def test_a_watch_on_an_unreadable_state_is_answered_once_the_state_is_readable(machine, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Replica, "readable", False)
        (ada := machine.client()).say(Watch(1, 1, 10_000, encode_events(1)))
        machine.run(SECOND)
        assert not ada.sent
    machine.run()
    assert ada.nonces == [1]


def test_a_denial_waits_until_the_batches_that_were_prepared_are_executed(machine):
    proposal = prepare_a_batch(machine)
    machine.state.set_policy(NOBODY_MAY_READ)
    (ada := machine.client()).say(watch(machine))
    machine.run()
    assert not ada.sent
    machine.finish(proposal)
    machine.run()
    assert has_code(ada.sent[0].result, DENIED)


def test_a_member_with_many_names_holds_the_watches_of_one_account_and_is_told_of_the_others(machine):
    pipes = [machine.client(f"north/{name}") for name in range(20)]
    for pipe in pipes:
        pipe.say(*[watch(machine, number) for number in range(1000)])
    machine.run(SECOND)
    refused = [answer for pipe in pipes for answer in pipe.heard(WatchAnswer)]
    assert 10_000 < machine.rounds.answers.watches == 20_000 - len(refused) < 20_000
    assert all(has_code(answer.result, "too_many_watches") for answer in refused)


def test_a_connections_watches_do_not_keep_its_next_frame_waiting(machine, monkeypatch):
    (ada := machine.client()).say(*[watch(machine, number) for number in range(100, 200)])
    machine.run()
    machine.prepare(
        proposal := machine.propose(machine.request(machine._writer, encode_put(b"k", b""), session=1 << 16))
    )
    machine.finish(proposal)
    machine.rounds.run()
    ada.say(Watch(1, 1, 0, encode_events(1)))
    machine.run()
    assert ada.nonces.index(1) <= 1
    assert len(ada.nonces) == 101


def test_the_watches_of_a_closed_connection_are_forgotten(machine):
    (ada := machine.client()).say(watch(machine))
    machine.run()
    machine.rounds.connections.on_closed(ada)
    machine.run(2 * SWEEP_NS)
    assert not machine.rounds.answers.waiting


# --- proofs, backups and the status


@pytest.mark.parametrize(("policy", "proof"), [(Policy(), b"proof"), (NOBODY_MAY_READ, b"")])
def test_a_proof_takes_the_right_to_read_everything(policy, proof):
    machine = Machine(checkpoint_interval=2, window=8)
    reach_checkpoint(machine)
    machine.state.set_policy(policy)
    (ada := machine.client()).say(Prove(1, stored_key(b"key")))
    machine.run()
    assert ada.sent == [ProofAnswer(1, proof)]


@pytest.mark.parametrize(
    ("policy", "answer"), [(Policy(), StateChunk(0, ())), (NOBODY_MAY_READ, Refusal(0, 0, Rejection.NO_RIGHT))]
)
def test_a_backup_takes_the_right_to_read_everything(machine, policy, answer):
    machine.state.set_policy(policy)
    (admin := machine.client("admin", role=Role.ADMIN)).say(FetchState(0, (b"",)))
    machine.run()
    assert admin.sent == [answer]


@pytest.mark.parametrize("question", [Inspect(1), Defragment(1), FetchState(0, (b"",))])
def test_only_an_administrator_asks_for_the_status_or_the_state(machine, question):
    (ada := machine.client()).say(question)
    machine.run()
    assert not ada.sent
    assert "only an administrator" in ada.reason


@pytest.mark.parametrize(("name", "is_own"), [("admin", True), ("south/admin", False)])
def test_only_an_administrator_of_the_replicas_own_member_has_it_defragment(machine, name, is_own):
    (admin := machine.client(name, role=Role.ADMIN)).say(Defragment(7))
    machine.run()
    assert (("defragment", 0) in machine.disk_calls) == is_own
    assert admin.sent == [Inspection(7, b'{"well": true}') if is_own else Refusal(0, 0, Rejection.OTHER_MEMBER)]


def test_a_replica_that_does_not_know_who_is_admitted_tells_an_administrator_only_its_status(machine, monkeypatch):
    monkeypatch.setattr(Replica, "knows_admission", False)
    machine.run()
    (admin := machine.client("admin", role=Role.ADMIN)).say(Inspect(1), Query(2, (GET,)))
    machine.run()
    assert admin.sent == [Inspection(1, b'{"well": true}'), Refusal(0, 0, Rejection.ADMISSION_UNKNOWN)]
