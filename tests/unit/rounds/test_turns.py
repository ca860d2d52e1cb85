"""Tenants and peers are charged for their processing time, including decryption, and heavy users are throttled."""

import pytest

from bft.codec import Query
from bft.core.events import ClientRequest, Received, Throttled, Tick
from bft.kv import encode_get, encode_put
from bft.protocol.messages import FetchBatches, Prepare, Proposal, Status
from bft.protocol.parameters import MS, SECOND
from bft.rounds import turns
from bft.rounds.allowance import SAVED_NS, THROTTLE_MAX_NS
from tests.unit.rounds.machine import Machine, Pipe

QUERY = Query(1, (encode_get(b"key"),))
USELESS = FetchBatches(0)


def flood(pipe: Pipe, *, takes_ns: int = MS, count: int = 20_000) -> None:
    """Queue input that is slow to decrypt and never completes a frame, like one-byte TLS records."""
    for _ in range(count):
        pipe.say(unfinished=1 << 20, takes_ns=takes_ns)


def answers_in(machine: Machine, pipe: Pipe, for_ns: int) -> int:
    """Return how many queries a client completes if it waits for each answer and then pauses for a millisecond."""
    before, until_ns = len(pipe.nonces), machine.now_ns + for_ns
    while machine.now_ns < until_ns:
        if not pipe.pieces:
            pipe.say(QUERY, takes_ns=MS // 10)
        machine.run(machine.slowdown * MS)
    return len(pipe.nonces) - before


def from_peer(machine: Machine, peer: int) -> list[Received]:
    return [event for event in machine.events if isinstance(event, Received) and event.sender == peer]


# --- tenants


@pytest.mark.parametrize("slowdown", [1, 10])
def test_a_tenant_whose_bytes_take_long_to_decrypt_gets_a_small_part_of_the_cpu_time_beside_another(slowdown):
    machine = Machine()
    machine.slowdown = slowdown
    for _ in range(16):
        flood(machine.client("mallory"), count=2000)
    answers_in(machine, machine.client(), slowdown * 5 * SECOND)
    assert SECOND // 4 < machine.account("mallory").charged_ns < 2 * SECOND


def test_a_tenant_alone_is_not_throttled():
    machine = Machine()
    flood(machine.client("mallory"))
    machine.run(SECOND)
    assert machine.account("mallory").charged_ns >= SECOND


def test_a_round_reads_for_a_bounded_time_however_much_has_arrived():
    machine = Machine()
    for pipe in (*[machine.client(f"mallory-{number}") for number in range(100)], *machine.inbound.values()):
        flood(pipe, count=100)
    began_ns = machine.now_ns
    machine.rounds.run()
    assert machine.now_ns - began_ns <= 3 * (turns.PEER_NS + MS) + turns.TENANTS_NS


def test_a_tenant_with_many_connections_has_one_turn():
    machine = Machine()
    machine.query_ns = MS
    for _ in range(50):
        machine.client("north/one").say(QUERY)
    (south := machine.client("south/one")).say(QUERY)
    machine.rounds.run()
    assert south.nonces == [1]


def test_a_round_answers_for_a_shorter_time_than_it_takes_requests():
    machine = Machine()
    machine.query_ns = machine.step_ns = MS
    asking, ordering = machine.client(), machine.client()
    asking.say(*[QUERY] * 50)
    machine.rounds.run()
    assert len(asking.nonces) == turns.ANSWERING_NS // MS
    machine.run()
    ordering.say(*[machine.request(ordering, b"", session=1) for _ in range(50)])
    machine.rounds.run()
    assert (
        sum(isinstance(event, ClientRequest) for event in machine.events) == turns.LONGER_ALONE * turns.TENANTS_NS // MS
    )


def test_after_a_long_round_of_other_work_the_tenants_get_as_long():
    machine = Machine()
    machine.query_ns = MS
    pipes = [machine.client(f"tenant-{number}") for number in range(50)]
    for pipe in pipes:
        pipe.say(QUERY)
    machine.inbound[0].say(takes_ns=100 * MS)
    machine.rounds.run()
    assert all(pipe.nonces for pipe in pipes)


def test_a_tenant_pays_for_the_bytes_of_its_answers_but_not_for_other_processes():
    machine = Machine()
    machine.write(encode_put(b"key", bytes(1 << 20)))
    machine.slowdown, machine.query_ns = 100, MS
    machine.client().say(QUERY)
    machine.run()
    assert 6 * MS < machine.account("ada").charged_ns < 7 * MS


def test_the_primary_proposes_nothing_of_a_throttled_tenant_until_the_throttling_ends():
    machine = Machine(me=0)
    light, heavy = machine.client("light"), machine.client("heavy")
    light.say(QUERY)
    heavy.say(machine.request(heavy), takes_ns=20 * MS)
    machine.rounds.run()
    assert Throttled(frozenset({"heavy"})) in machine.events
    assert not machine.outbound[1].heard(Proposal)
    machine.run(150 * MS)
    assert machine.outbound[1].heard(Proposal)


def test_a_tenant_pays_for_the_requests_that_are_proposed():
    machine = Machine(n=1, me=0)
    light, heavy = machine.client("light"), machine.client("heavy")
    heavy.say(machine.request(heavy))
    machine.run()
    light.say(QUERY)
    heavy.say(machine.request(heavy, *[encode_put(b"key", b"")] * 1000, session=1 << 16))
    machine.rounds.run()
    assert machine.rounds.shares.throttled(machine.now_ns).keys() == {"heavy"}


def test_a_backup_charges_a_tenant_for_work_that_its_request_did_not_declare():
    machine = Machine()
    machine.write(encode_put(b"key", bytes(1 << 20)))
    machine.run(SECOND)
    machine.client("light").say(Query(1, (b"",)))
    machine.run()
    machine.order(machine.request(machine._writer, encode_get(b"key"), session=1 << 16))
    assert len(machine.rounds.shares.throttled(machine.now_ns)) == 1


# --- peers


@pytest.mark.parametrize("slowdown", [1, 8])
@pytest.mark.parametrize("direction", ["inbound", "outbound"])
def test_a_backup_that_wastes_time_gets_a_twelfth_of_what_the_replica_gets_beside_tenants(slowdown, direction):
    machine = Machine()
    machine.slowdown, ada = slowdown, machine.client()
    flood(getattr(machine, direction)[3])
    answers_in(machine, ada, 3 * SECOND)
    before_ns = machine.rounds.accounts.peers[3].charged_ns
    answers_in(machine, ada, 6 * SECOND)
    assert machine.rounds.accounts.peers[3].charged_ns - before_ns == pytest.approx(SECOND // 2, rel=0.1)


def test_without_tenants_a_backup_gets_a_quarter():
    machine = Machine()
    flood(machine.inbound[3])
    machine.run(2 * SAVED_NS)
    assert machine.rounds.accounts.peers[3].charged_ns == pytest.approx(3 * SAVED_NS // 4, rel=0.1)


def test_a_flood_of_one_peer_does_not_delay_the_votes_of_another():
    machine = Machine()
    flood(machine.inbound[3])
    proposal = machine.propose(machine.request(machine.client()))
    machine.prepare(proposal)
    machine.finish(proposal)
    machine.rounds.run()
    assert machine.core.last_executed == 1


def test_a_peer_pays_nothing_for_useful_frames():
    machine = Machine()
    machine.step_ns = MS
    machine.prepare(machine.propose(machine.request(machine.client())))
    machine.run()
    assert from_peer(machine, 2)
    assert machine.rounds.accounts.peers[2].charged_ns == 0


def test_a_useful_vote_does_not_pay_for_the_padding_that_came_with_it():
    machine = Machine()
    proposal = machine.propose(machine.request(machine.client()))
    machine.inbound[2].say(machine.registry.mint(Prepare(proposal.header, 2)), takes_ns=50 * MS)
    machine.run()
    assert machine.rounds.accounts.peers[2].charged_ns > 49 * MS


def test_the_primary_is_never_throttled():
    machine = Machine()
    flood(machine.inbound[0])
    machine.run(10 * SECOND)
    assert machine.rounds.accounts.peers[0].charged_ns >= 10 * SECOND


def test_a_throttled_peer_is_served_again_before_any_timeout():
    machine = Machine()
    for _ in range(20):
        machine.inbound[3].say(takes_ns=SECOND)
        machine.run(SECOND)
    machine.inbound[3].say(Status(0, True, 0, 0, 0))
    machine.run(THROTTLE_MAX_NS + SECOND)
    assert from_peer(machine, 3)


# --- attributing delays


def test_a_frame_says_when_it_arrived_and_how_long_it_took_from_its_first_byte_to_its_last():
    machine = Machine()
    machine.inbound[0].say(unfinished=1000)
    machine.run(100 * MS)
    arrived_ns = machine.now_ns
    machine.inbound[0].say(USELESS)
    machine.now_ns += 50 * MS
    machine.run()
    assert [(each.arrived_ns, each.receiving_ns) for each in from_peer(machine, 0)] == [(arrived_ns, 100 * MS)]


def test_the_time_that_a_peers_useless_frames_take_is_its_own_delay():
    """A primary once sent 600 duplicates before each proposal, so operations took 0.4 s, and went undetected."""
    machine = Machine()
    machine.step_ns, began_ns = MS, machine.now_ns
    machine.inbound[0].say(*[USELESS] * 10)
    machine.run()
    assert from_peer(machine, 0)[-1].arrived_ns == pytest.approx(began_ns + 9 * MS, abs=MS // 10)


@pytest.mark.parametrize(("peers", "backlog_s"), [((2,), 0), ((2, 3), 5)])
def test_the_backlog_is_the_wait_that_input_of_a_correct_peer_has_reached(peers, backlog_s):
    machine = Machine()
    for peer in peers:
        machine.inbound[peer].say(*[USELESS] * 50)
    machine.step_ns = MS
    machine.now_ns += 5 * SECOND
    machine.rounds.run()
    assert [event.backlog_ns // SECOND for event in machine.events if isinstance(event, Tick)][-1] == backlog_s


def test_a_report_that_arrives_during_a_pause_of_the_round_does_not_move_the_agreed_clock_ahead():
    machine = Machine()
    machine.session(machine.client())
    offset_ns = machine.executor.time_ns - machine.now_ns
    machine.inbound[3].say(
        Status(
            view=0,
            active=True,
            last_executed=1,
            stable=0,
            oldest_batch=1,
            accused=(),
            clock_ns=offset_ns + 1000 * SECOND,
        )
    )  # a lie
    machine.run()
    machine.inbound[2].say(
        Status(
            view=0,
            active=True,
            last_executed=1,
            stable=0,
            oldest_batch=1,
            accused=(),
            clock_ns=offset_ns + machine.now_ns + SECOND,
        ),
        takes_ns=SECOND,
    )
    machine.run()
    assert machine.outbound[0].heard(Status)[-1].clock_ns == offset_ns + machine.now_ns
