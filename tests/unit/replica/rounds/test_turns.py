"""Tenants and peers are charged for their processing time, including decryption, and heavy users are throttled."""

import pytest

from bft.common.codec import Query
from bft.common.net.allowance import SAVED_NS, THROTTLE_MAX_NS
from bft.consensus.events import ClientRequest, Received, Throttled, Tick
from bft.kv import encode_get, encode_put
from bft.protocol.messages import FetchBatches, Prepare, Proposal, Status
from bft.protocol.parameters import MS, SECOND
from bft.replica.rounds import turns
from bft.replica.rounds.fair_share import QUIET_NS
from tests.unit.replica.rounds.machine import Machine, Pipe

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
def test_a_tenant_with_expensive_decryption_is_limited_to_a_small_cpu_share(slowdown):
    machine = Machine()
    machine.slowdown = slowdown
    for _ in range(16):
        flood(machine.client("mallory"), count=2000)
    answers_in(machine, machine.client(), slowdown * 5 * SECOND)
    assert SECOND // 4 < machine.account("mallory").charged_ns < 2 * SECOND


def test_a_lone_tenant_is_not_throttled():
    machine = Machine()
    flood(machine.client("mallory"))
    machine.run(SECOND)
    assert machine.account("mallory").charged_ns >= SECOND
    assert machine.account("mallory").throttled_ns == 0


def test_a_tenants_throttled_time_grows_only_while_a_lighter_tenant_is_active():
    machine = Machine()
    flood(machine.client("heavy"), count=1000)
    answers_in(machine, machine.client("light"), SECOND // 2)
    machine.run(SECOND)
    assert SECOND // 4 < machine.account("heavy").throttled_ns < SECOND // 2 + 2 * QUIET_NS
    assert machine.account("light").throttled_ns == 0


def test_a_round_reads_for_a_bounded_time_however_much_has_arrived():
    machine = Machine()
    for pipe in (*[machine.client(f"mallory-{number}") for number in range(100)], *machine.inbound.values()):
        flood(pipe, count=100)
    began_ns = machine.now_ns
    machine.rounds.run()
    assert machine.now_ns - began_ns <= 3 * (turns.PEER_NS + MS) + turns.TENANTS_NS


def test_opening_many_connections_gives_a_tenant_no_extra_turns():
    machine = Machine()
    machine.query_ns = MS
    for _ in range(50):
        machine.client("north/one").say(QUERY)
    (south := machine.client("south/one")).say(QUERY)
    machine.rounds.run()
    assert south.nonces == [1]


def test_a_round_spends_less_time_on_queries_than_on_requests():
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


def test_tenants_are_given_extra_time_after_a_long_round_of_other_work():
    machine = Machine()
    machine.query_ns = MS
    pipes = [machine.client(f"tenant-{number}") for number in range(50)]
    for pipe in pipes:
        pipe.say(QUERY)
    machine.inbound[0].say(takes_ns=100 * MS)
    machine.rounds.run()
    assert all(pipe.nonces for pipe in pipes)


def test_a_tenant_is_charged_for_bytes_and_cpu_time_not_wall_time():
    machine = Machine()
    machine.write(encode_put(b"key", bytes(1 << 20)))
    machine.slowdown, machine.query_ns = 100, MS
    machine.client().say(QUERY)
    machine.run()
    assert 6 * MS < machine.account("ada").charged_ns < 7 * MS


def test_the_primary_holds_back_requests_from_a_tenant_until_its_throttling_ends():
    machine = Machine(me=0)
    light, heavy = machine.client("light"), machine.client("heavy")
    light.say(QUERY)
    heavy.say(machine.request(heavy), takes_ns=20 * MS)
    machine.rounds.run()
    assert Throttled(frozenset({"heavy"})) in machine.events
    assert not machine.outbound[1].heard(Proposal)
    machine.run(150 * MS)
    assert machine.outbound[1].heard(Proposal)


def test_a_tenant_is_charged_for_its_proposed_requests():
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
def test_a_flooding_backup_gets_a_twelfth_of_the_time_while_tenants_are_active(slowdown, direction):
    machine = Machine()
    machine.slowdown, ada = slowdown, machine.client()
    flood(getattr(machine, direction)[3])
    answers_in(machine, ada, 3 * SECOND)
    before_ns = machine.rounds.accounts.peers[3].charged_ns
    answers_in(machine, ada, 6 * SECOND)
    assert machine.rounds.accounts.peers[3].charged_ns - before_ns == pytest.approx(SECOND // 2, rel=0.1)


def test_a_flooding_backup_gets_a_quarter_of_the_time_without_tenants():
    machine = Machine()
    flood(machine.inbound[3])
    machine.run(2 * SAVED_NS)
    assert machine.rounds.accounts.peers[3].charged_ns == pytest.approx(3 * SAVED_NS // 4, rel=0.1)


def test_a_flood_from_one_peer_does_not_delay_votes_from_another():
    machine = Machine()
    flood(machine.inbound[3])
    proposal = machine.propose(machine.request(machine.client()))
    machine.prepare(proposal)
    machine.finish(proposal)
    machine.rounds.run()
    assert machine.core.last_executed == 1


def test_a_peer_is_not_charged_for_useful_frames():
    machine = Machine()
    machine.step_ns = MS
    machine.prepare(machine.propose(machine.request(machine.client())))
    machine.run()
    assert from_peer(machine, 2)
    assert machine.rounds.accounts.peers[2].charged_ns == 0


def test_a_peer_is_charged_for_padding_sent_with_a_useful_vote():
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


def test_copies_of_a_request_do_not_get_the_long_round_of_new_requests():
    machine = Machine()
    machine.step_ns = MS
    mallory = machine.client("mallory")
    mallory.say(*[machine.request(mallory)] * 50)
    machine.rounds.run()
    assert machine.rounds.gate.received["REQUEST"] == 1 + turns.ANSWERING_NS // MS


# --- attributing delays


@pytest.mark.parametrize(("peers", "backlog_s"), [((2,), 0), ((2, 3), 5)])
def test_a_backlog_counts_only_if_it_affects_f_plus_1_peers(peers, backlog_s):
    machine = Machine()
    for peer in peers:
        machine.inbound[peer].say(*[USELESS] * 50)
    machine.step_ns = MS
    machine.now_ns += 5 * SECOND
    machine.rounds.run()
    assert [event.backlog_ns // SECOND for event in machine.events if isinstance(event, Tick)][-1] == backlog_s


def test_a_status_read_during_a_pause_does_not_push_the_clock_ahead():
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
