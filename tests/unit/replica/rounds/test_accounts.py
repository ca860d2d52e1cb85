"""The buffers for each tenant and peer are bounded, and one that reaches its limit delays only itself."""

import pytest

from bft.common.codec import Query, Replies
from bft.kv import encode_get, encode_put
from bft.protocol.messages import Commit, FetchBatches, Prepare
from bft.protocol.parameters import SECOND
from bft.replica.rounds.accounts import INCOMING, OUTGOING, PEER_MAX, TENANT_MAX, TENANTS_MAX
from bft.replica.rounds.connections import EVICTED
from tests.unit.replica.rounds.machine import Machine, Pipe

MIB = 1 << 20
SMALL = Query(7, (encode_get(b"small"),))
LARGE = Query(8, (encode_get(b"large"),))


@pytest.fixture
def machine() -> Machine:
    machine = Machine()
    machine.write(encode_put(b"large", bytes(MIB)))
    return machine


def begin_frames(machine: Machine, name: str, count: int, size: int = MIB) -> list[Pipe]:
    """Open connections that each send two pieces of a frame, but never the rest."""
    pipes = [machine.client(name, key=f"{name} {number}") for number in range(count)]
    for pipe in pipes:
        pipe.say(unfinished=size)
        pipe.say(unfinished=size)
    machine.run()
    return pipes


def read_nothing(machine: Machine, name: str, count: int) -> list[Pipe]:
    """Open connections that each request a megabyte five times, but never read the answers."""
    pipes = [machine.client(name, key=f"{name} {number}") for number in range(count)]
    for pipe in pipes:
        pipe.is_stuck = True
        pipe.say(*[LARGE] * 5)
    machine.run()
    return pipes


# --- unfinished frames


def test_reading_stops_when_partial_frames_fill_the_buffer_quota_of_a_tenant(machine):
    pipes = begin_frames(machine, "mallory", 20)
    assert sum(not pipe.pieces for pipe in pipes) == TENANT_MAX[INCOMING] // MIB
    assert machine.account("mallory").used[INCOMING] == TENANT_MAX[INCOMING]


def test_a_partial_frame_can_finish_even_when_the_quota_is_full(machine):
    first, *_ = begin_frames(machine, "ada", 20)
    first.say(SMALL)
    machine.run()
    assert first.nonces == [7]


def test_a_completed_frame_makes_room_for_the_next(machine):
    pipes = begin_frames(machine, "ada", 9)
    assert pipes[-1].pieces
    pipes[0].say(*[SMALL] * 2)
    machine.run(SECOND)
    assert not pipes[-1].pieces


def test_closing_a_connection_frees_all_its_buffers(machine):
    for pipe in (*begin_frames(machine, "mallory", 20), *read_nothing(machine, "eve", 20)):
        machine.rounds.connections.on_closed(pipe)
    assert machine.rounds.accounts.total == [1, 0, 0, 0]
    assert list(machine.rounds.accounts.tenants) == ["writer"]


def test_all_clients_of_a_member_share_one_account(machine):
    for number in range(20):
        begin_frames(machine, f"north/{number}", 1)
    assert machine.account("north/").used[INCOMING] == TENANT_MAX[INCOMING]


# --- unread answers


def test_answers_to_a_stuck_connection_pause_until_it_drains(machine):
    (pipe,) = read_nothing(machine, "ada", 1)
    assert MIB < machine.account("ada").used[OUTGOING] < 2 * MIB
    pipe.drain()
    machine.run()
    assert pipe.nonces == [8] * 5


def test_a_stuck_connection_does_not_block_other_connections_of_its_tenant(machine):
    read_nothing(machine, "ada", 1)
    other = machine.client("ada")
    other.say(LARGE)
    machine.run()
    assert other.nonces == [8]


def test_many_stuck_connections_exceed_the_quota_by_about_one_answer_at_most(machine):
    read_nothing(machine, "mallory", 64)
    assert machine.account("mallory").used[OUTGOING] < TENANT_MAX[OUTGOING] + 2 * MIB


def test_answers_waiting_for_a_slow_disk_count_towards_the_quota(machine):
    machine.is_slow = True
    machine.prepare(proposal := machine.propose(machine.request(machine.client("other"))))
    machine.finish(proposal)
    pipes = [machine.client("mallory") for _ in range(30)]
    for pipe in pipes:
        pipe.say(LARGE)
    machine.run(SECOND)
    assert TENANT_MAX[OUTGOING] < machine.account("mallory").used[OUTGOING] < TENANT_MAX[OUTGOING] + 2 * MIB


def test_replies_to_a_stuck_connection_do_not_exhaust_the_tenant_quota(machine):
    stuck, other = machine.client("ada"), machine.client("ada", key="another")
    session = machine.session(stuck)
    stuck.is_stuck = True
    for _ in range(12):
        machine.order(machine.request(stuck, encode_get(b"large"), session=session))
    other.say(LARGE)
    machine.run(SECOND)
    assert other.nonces == [8]


def test_copying_a_reply_to_many_connections_stops_at_the_tenant_quota(machine):
    pipes = [machine.client("mallory") for _ in range(64)]
    session = machine.session(pipes[0])
    for pipe in pipes:
        pipe.is_stuck = True
    machine.order(machine.request(pipes[0], encode_get(b"large"), session=session))
    assert machine.account("mallory").used[OUTGOING] < TENANT_MAX[OUTGOING] + 2 * MIB


# --- all tenants together


@pytest.mark.parametrize(("attack", "resource"), [(begin_frames, INCOMING), (read_nothing, OUTGOING)])
def test_the_buffers_of_all_tenants_stay_within_a_global_limit(machine, attack, resource):
    for tenant in range(30):
        attack(machine, f"mallory-{tenant}", 10)
        machine.run(SECOND)
        assert machine.rounds.accounts.total[resource] < TENANTS_MAX[resource] + 2 * MIB


@pytest.mark.parametrize("attack", [begin_frames, read_nothing])
def test_at_the_global_limit_heavier_tenants_are_evicted_for_lighter_ones(machine, attack):
    hostile = [pipe for tenant in range(10) for pipe in attack(machine, f"mallory-{tenant}", 10)]
    ada = machine.client()
    ada.say(unfinished=MIB)
    ada.say(LARGE)
    machine.run(SECOND)
    assert ada.nonces == [8]
    assert {pipe.reason for pipe in hostile} == {None, EVICTED}


def test_a_reply_that_evicts_one_connection_still_reaches_the_others(machine):
    evicted = machine.client("ada", key="shared")
    others = [machine.client("bob", key="shared") for _ in range(2)]
    (connection,) = machine.account("ada").connections
    machine.rounds.accounts.add(connection, OUTGOING, TENANTS_MAX[OUTGOING] + 1)
    machine.order(machine.request(evicted))
    assert evicted.reason == EVICTED
    assert [len(pipe.heard(Replies)) for pipe in others] == [1, 1]


def test_at_the_global_limit_a_tenant_waits_rather_than_evicting_its_equals(machine):
    others = [begin_frames(machine, f"tenant-{number}", 1)[0] for number in range(TENANTS_MAX[INCOMING] // MIB)]
    (last,) = begin_frames(machine, "last", 1)
    assert last.pieces
    assert {pipe.reason for pipe in others} == {None}
    others[0].say(SMALL)
    machine.run(SECOND)
    assert not last.pieces


# --- peers


def test_votes_are_read_and_sent_while_all_tenants_are_at_their_limits(machine):
    for tenant in range(10):
        begin_frames(machine, f"mallory-{tenant}", 10)
        read_nothing(machine, f"eve-{tenant}", 10)
    machine.write(encode_put(b"small", b""))
    assert machine.outbound[3].heard(Commit)[-1].seq == machine.core.last_executed == 3


def test_a_stuck_peer_uses_bounded_memory_and_its_votes_still_count(machine):
    machine.outbound[2].is_stuck = True
    for _ in range(40):
        machine.inbound[2].say(FetchBatches(1))
    machine.run(10 * SECOND)
    assert machine.rounds.accounts.peers[2].used[OUTGOING] < PEER_MAX[OUTGOING] + 2 * MIB
    assert machine.rounds.outgoing.dropped[2]
    machine.write(encode_put(b"small", b""))
    assert machine.outbound[3].heard(Prepare)[-1].seq == machine.core.last_executed == 3


def test_read_ahead_from_a_peer_stops_at_its_buffer_limit(machine):
    machine.step_ns = SECOND // 1000
    request = machine.request(machine.client(), bytes(MIB // 4), session=1)
    for _ in range(100):
        machine.inbound[3].say(*[request] * 4)
    held = []
    while machine.inbound[3].pieces:
        machine.now_ns += SECOND
        machine.rounds.run()
        held.append(machine.rounds.accounts.peers[3].used[INCOMING])
    assert PEER_MAX[INCOMING] // 2 < max(held) < PEER_MAX[INCOMING] + 2 * MIB


def test_small_results_share_a_frame_and_a_large_result_is_sent_separately(machine):
    ada = machine.client()
    session = machine.session(ada)
    machine.order(*[machine.request(ada, encode_get(key), session=session) for key in (b"a", b"large", b"b")])
    assert sorted(len(frame.replies) for frame in ada.heard(Replies)[1:]) == [1, 2]
