"""Queries, proofs and backups are served from an up-to-date state, and are charged to their tenant."""

import pytest

from bft.common.codec import (
    Begin,
    Defragment,
    Entries,
    Examine,
    FetchEntries,
    FetchRecords,
    Inspect,
    Inspection,
    Poll,
    ProofAnswer,
    Prove,
    Query,
    QueryAnswer,
    Records,
    Resume,
)
from bft.consensus.events import ReleaseCheckpoint
from bft.consensus.recovery.restart import Recovery
from bft.consensus.replica import Replica
from bft.governance.policy import Policy
from bft.kv import encode_get, encode_put, stored_key
from bft.protocol.messages import FetchState, Refusal, StateChunk
from bft.protocol.parameters import MS
from bft.protocol.rejections import Rejection
from bft.replica.rounds.accounts import TENANT_MAX, WAITING
from bft_crypto.certificates import Role
from tests.unit.replica.rounds.checkpoints import reach_checkpoint
from tests.unit.replica.rounds.machine import Machine
from tests.unit.replica.rounds.reading import NOBODY_MAY_READ, prepare_a_batch

GET = encode_get(b"key")


@pytest.fixture
def machine() -> Machine:
    machine = Machine()
    machine.write(encode_put(b"key", bytes(5000)))
    return machine


# --- queries


def test_a_query_waits_until_all_prepared_batches_are_executed(machine):
    proposal = prepare_a_batch(machine)
    (ada := machine.client()).say(Query(1, (GET,)))
    machine.run()
    assert not ada.sent
    machine.finish(proposal)
    machine.run()
    assert [answer.seq for answer in ada.heard(QueryAnswer)] == [3]
    assert machine.account("ada").used[WAITING] == 0


def test_a_large_result_is_sent_as_a_digest_unless_requested_in_full(machine):
    (ada := machine.client()).say(Query(1, (GET,), in_full=False), Query(2, (GET,)))
    machine.run()
    assert [len(answer.results[0]) > 5000 for answer in ada.sent] == [False, True]


def test_a_query_answer_is_truncated_at_the_result_size_limit(machine):
    (ada := machine.client()).say(Query(1, (GET,) * 256))
    machine.run()
    assert len(ada.sent[0].results) == pytest.approx(machine.parameters.result_bytes_max / 5000, rel=0.2)


@pytest.mark.parametrize("waits", [False, True])
def test_a_replica_with_an_unreadable_state_answers_no_queries(machine, monkeypatch, waits):
    proposal = prepare_a_batch(machine)
    (ada := machine.client()).say(Query(1, (GET,)))
    if waits:
        machine.run()
    monkeypatch.setattr(Replica, "readable", False)
    machine.finish(proposal)
    machine.run()
    assert not ada.sent


def test_waiting_queries_stay_within_the_quota_and_do_not_block_the_connection(machine):
    prepare_a_batch(machine)
    mallory = machine.client("mallory")
    for _ in range(2 * TENANT_MAX[WAITING] // 60_000):
        mallory.say(Query(1, (bytes(60_000),)))
    machine.run()
    assert TENANT_MAX[WAITING] // 2 < machine.account("mallory").used[WAITING] <= TENANT_MAX[WAITING]
    assert not mallory.pieces


def test_waiting_queries_are_answered_round_robin_across_tenants(machine):
    proposal = prepare_a_batch(machine)
    (mallory := machine.client("mallory")).say(*[Query(1, (GET,))] * 60)
    (ada := machine.client()).say(Query(2, (GET,)))
    machine.run()
    machine.query_ns = MS
    machine.finish(proposal)
    for _ in range(2):
        machine.rounds.run()
    assert (len(mallory.nonces), ada.nonces) == (1, [2])


# --- proofs, backups and the status


@pytest.mark.parametrize(("policy", "proof"), [(Policy(), b"proof"), (NOBODY_MAY_READ, b"")])
def test_a_proof_requires_permission_to_read_everything(policy, proof):
    machine = Machine(checkpoint_interval=2, window=8)
    reach_checkpoint(machine)
    machine.state.set_policy(policy)
    (ada := machine.client()).say(Prove(1, stored_key(b"key")))
    machine.run()
    assert ada.sent == [ProofAnswer(1, proof)]


@pytest.mark.parametrize(
    ("policy", "answer"), [(Policy(), StateChunk(0, ())), (NOBODY_MAY_READ, Refusal(0, 0, Rejection.NO_RIGHT))]
)
def test_taking_a_backup_requires_permission_to_read_everything(machine, policy, answer):
    machine.state.set_policy(policy)
    (admin := machine.client("admin", role=Role.ADMIN)).say(FetchState(0, (b"",)))
    machine.run()
    assert admin.sent == [answer]


@pytest.mark.parametrize("question", [FetchEntries(1, 2), FetchRecords(1, 0)], ids=["entries", "records"])
@pytest.mark.parametrize(
    ("rules", "name", "role", "is_allowed"),
    [
        ([], "west/admin", Role.ADMIN, True),
        ([], "west/ada", Role.CLIENT, False),
        ([("read-journal", "west/ada")], "west/ada", Role.CLIENT, False),
        ([("access-control",)], "west/admin", Role.ADMIN, False),
        ([("access-control",), ("grant", "west/admin", "root")], "west/admin", Role.ADMIN, False),
        ([("access-control",), ("read-journal", "west/ada")], "west/ada", Role.CLIENT, True),
        ([("access-control",), ("read-journal", "west/ada")], "west/admin", Role.ADMIN, False),
        ([("access-control",), ("read-journal", "west/*")], "west/ada", Role.CLIENT, True),
        ([("access-control",), ("read-journal", "west/*")], "east/ada", Role.CLIENT, False),
        ([("access-control",), ("read-journal", "*")], "west/ada", Role.CLIENT, False),
    ],
)
def test_only_authorised_clients_may_read_the_journal(*, question, rules, name, role, is_allowed):
    machine = Machine(checkpoint_interval=2, window=8)
    reach_checkpoint(machine)
    machine.state.set_policy(Policy(rules))
    (reader := machine.client(name, role=role)).say(question)
    machine.run()
    kept = machine.rounds.journal.read(question)
    assert kept not in (Entries(1, b"", b""), Records(1, 0, b""))
    assert reader.sent == [kept if is_allowed else Refusal(0, 0, Rejection.NO_JOURNAL_RIGHT)]


def test_revoking_journal_access_takes_effect_on_open_connections(machine):
    machine.state.set_policy(Policy([("access-control",), ("read-journal", "ada")]))
    (ada := machine.client()).say(FetchRecords(1, 0))
    machine.run()
    machine.state.set_policy(NOBODY_MAY_READ)
    ada.say(FetchRecords(1, 0))
    machine.run()
    assert [isinstance(answer, Refusal) for answer in ada.sent] == [False, True]


BEGIN = Begin(7, 0, bytes(32), bytes(64), 0, b"")


@pytest.mark.parametrize(
    "question",
    [BEGIN, Inspect(1), Poll(1), Defragment(1), Examine(1, 0, b""), Resume(1, bytes(32)), FetchState(0, (b"",))],
)
def test_admin_requests_from_an_ordinary_client_close_its_connection(machine, question):
    (ada := machine.client()).say(question)
    machine.run()
    assert not ada.sent
    assert "only an administrator" in ada.reason


@pytest.mark.parametrize(("name", "is_own"), [("admin", True), ("south/admin", False)])
def test_a_replica_defragments_only_for_its_own_administrator(machine, name, is_own):
    (admin := machine.client(name, role=Role.ADMIN)).say(Defragment(7))
    machine.run()
    assert (("defragment", 0) in machine.disk_calls) == is_own
    assert admin.sent == [Inspection(7, b'{"well": true}') if is_own else Refusal(0, 0, Rejection.OTHER_MEMBER)]


@pytest.mark.parametrize(("name", "is_own"), [("admin", True), ("south/admin", False)])
def test_a_replica_releases_its_checkpoint_vote_only_for_its_own_administrator(machine, name, is_own):
    machine.client(name, role=Role.ADMIN).say(Resume(7, bytes(32)))
    machine.run()
    assert (ReleaseCheckpoint(bytes(32)) in machine.events) == is_own


@pytest.mark.parametrize(("name", "is_own"), [("admin", True), ("south/admin", False)])
def test_a_replica_accepts_a_first_start_only_from_its_own_administrator(machine, name, is_own):
    machine.client(name, role=Role.ADMIN).say(BEGIN)
    machine.run()
    assert (("begin", 0) in machine.disk_calls) == is_own


def test_an_examine_request_uses_the_name_and_member_from_the_certificate(machine):
    (admin := machine.client("south/admin", role=Role.ADMIN)).say(Examine(7, 3, b""))
    machine.run()
    assert admin.sent == [Inspection(7, b'[3, "south/admin", "south"]')]


def test_a_replica_that_cannot_admit_clients_yet_answers_only_status_requests(machine, monkeypatch):
    monkeypatch.setattr(Recovery, "knows_admitted", False)
    machine.run()
    (admin := machine.client("admin", role=Role.ADMIN)).say(Inspect(1), Query(2, (GET,)))
    machine.run()
    assert admin.sent == [Inspection(1, b'{"well": true}'), Refusal(0, 0, Rejection.ADMISSION_UNKNOWN)]
