"""Tenants cannot make a correct primary look slow with work that the backups do not see."""

import pytest

from bft.common.codec import ProofAnswer, Prove, Watch
from bft.kv import encode_events
from bft.protocol.parameters import MS, SECOND
from bft.replica.rounds import turns
from bft.replica.rounds.shedding import LARGE_BYTES
from tests.unit.replica.rounds.machine import Machine
from tests.unit.replica.rounds.primary import Primary


@pytest.mark.parametrize("tenants", [1, 5, 50])
def test_expensive_reads_ahead_of_relays_do_not_make_the_primary_look_slow(tenants):
    primary = Primary()
    pipes = [primary.client(f"mallory-{number}") for number in range(tenants)]
    for number in range(50):
        primary.ambush(pipes[number % tenants])
    assert not primary.has_been_found_slow


def test_the_primary_still_answers_other_tenants():
    primary = Primary()
    primary.shed_tenant()
    assert primary.answers(primary.client())


def test_expensive_reads_that_delay_no_relay_are_answered():
    primary = Primary()
    ada = primary.client()
    assert all(primary.answers(ada) for _ in range(50))


def test_cheap_reads_ahead_of_relays_are_answered():
    primary = Primary()
    primary.query_ns = turns.ANSWERING_NS
    ada = primary.client()
    for _ in range(50):
        primary.ambush(ada)
    assert len(ada.nonces) == 50


def test_the_primary_answers_if_the_backups_alone_are_no_quorum():
    primary = Primary()
    mallory = primary.shed_tenant()
    primary.rounds.connections.on_closed(primary.inbound[3])
    assert primary.answers(mallory)


def test_proofs_are_shed_too():
    primary = Primary()
    mallory = primary.shed_tenant()
    mallory.say(Prove(1, b"key"))
    primary.run()
    assert not mallory.heard(ProofAnswer)


def test_a_shed_watch_is_polled_once_the_delay_is_forgiven():
    primary = Primary()
    mallory = primary.shed_tenant()
    mallory.sent.clear()
    mallory.say(Watch(1, 7, encode_events(1)))
    primary.run(2 * SECOND)
    assert not mallory.sent
    primary.run(30 * SECOND)
    assert mallory.sent
    assert primary.answers(mallory)


def test_copies_of_a_request_do_not_get_the_long_round_of_new_requests():
    machine = Machine()
    machine.step_ns = MS
    mallory = machine.client("mallory")
    mallory.say(*[machine.request(mallory)] * 50)
    machine.rounds.run()
    assert machine.rounds.gate.received["REQUEST"] == 1 + turns.ANSWERING_NS // MS


def test_a_round_takes_the_new_requests_of_a_shed_tenant_until_its_first_copy():
    primary = Primary()
    mallory = primary.shed_tenant()
    primary.rounds.gate.received.clear()
    mallory.say(*[primary.request(mallory) for _ in range(3)] * 5)
    primary.rounds.run()
    assert primary.rounds.gate.received["REQUEST"] == 4


def test_only_a_shed_tenant_has_its_large_requests_ignored_after_a_refusal():
    primary = Primary()
    mallory = primary.shed_tenant()
    ada = primary.client()
    assert [primary.verifies(ada, LARGE_BYTES) for _ in range(2)] == [True, True]
    assert [primary.verifies(mallory, LARGE_BYTES) for _ in range(2)] == [True, False]
    assert primary.verifies(mallory, LARGE_BYTES // 2)
    primary.run(primary.parameters.request_timeout_ns)
    assert primary.verifies(mallory, LARGE_BYTES)


def test_a_shed_tenant_gets_through_its_retransmissions_if_other_work_has_kept_it_waiting():
    primary = Primary()
    mallory = primary.shed_tenant()
    primary.rounds.gate.received.clear()
    mallory.say(*[primary.request(mallory)] * 15)
    primary.work(10 * MS)
    primary.rounds.run()
    assert primary.rounds.gate.received["REQUEST"] == 15
