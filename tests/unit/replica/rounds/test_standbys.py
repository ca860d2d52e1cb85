"""Of several processes with a peer's key, a replica listens to the one that it has dialled."""

import weakref

import pytest

from bft.common.codec import Probe
from bft.consensus.events import Connected, Received, Unreachable
from bft.protocol.messages import FetchBatches
from bft.protocol.parameters import SECOND
from bft.replica.rounds.accounts import PEER_MAX
from bft.replica.rounds.connections import REPLACED
from bft.replica.rounds.prober import PROBE_INTERVAL_NS
from bft.sim.signatures.symbolic import symbolic_replica
from tests.unit.replica.rounds.machine import Machine, Pipe

PEER = 0


@pytest.fixture
def machine() -> Machine:
    machine = Machine()
    machine.events.clear()
    return machine


def dial(machine: Machine) -> Pipe:
    return machine.connect(symbolic_replica(PEER))


def next_probe(machine: Machine, peer: int = PEER) -> Probe:
    machine.now_ns += PROBE_INTERVAL_NS
    machine.rounds.prober.send(votes=True)
    probe: Probe = machine.outbound[peer].heard(Probe)[-1]
    return probe


def say_probe(machine: Machine, pipe: Pipe, *, echo_ns: int = 0, sent_ns: int = 7) -> None:
    pipe.say(Probe(sent_ns=sent_ns, echo_ns=echo_ns, held_ns=0, wall_ns=0, votes=True))
    machine.run()


def echo(machine: Machine, pipe: Pipe) -> None:
    say_probe(machine, pipe, echo_ns=next_probe(machine).sent_ns)


def known_clone(machine: Machine) -> Pipe:
    clone = dial(machine)
    echo(machine, machine.inbound[PEER])
    say_probe(machine, clone, sent_ns=99)
    return clone


def reaches_core(machine: Machine, pipe: Pipe) -> bool:
    before = len(machine.events)
    pipe.say(FetchBatches(1))
    machine.run()
    return any(isinstance(event, Received) for event in machine.events[before:])


def clones(machine: Machine) -> list[str]:
    return machine.rounds.connections.standbys[PEER].clone_hosts


def test_a_clone_is_ignored_and_reported_until_it_stops(machine):
    clone = known_clone(machine)
    assert reaches_core(machine, machine.inbound[PEER])
    assert not reaches_core(machine, clone)
    assert Connected(PEER) not in machine.events
    assert [next_probe(machine).echo_ns for _ in range(2)] == [7, 7]
    assert (clones(machine), clone.reason) == ([clone.host], None)
    machine.rounds.connections.on_closed(clone)
    assert not clones(machine)


def test_a_pause_of_either_end_does_not_let_a_clone_in(machine):
    machine.now_ns += 60 * SECOND
    say_probe(machine, dial(machine))
    assert reaches_core(machine, machine.inbound[PEER])


def test_a_restarted_peer_replaces_its_dead_connections_with_one_echo_and_is_no_clone(machine):
    say_probe(machine, dial(machine))  # it lost power twice
    restarted = dial(machine)
    echo(machine, restarted)
    assert machine.inbound[PEER].reason == REPLACED
    assert reaches_core(machine, restarted)
    assert Connected(PEER) in machine.events
    assert not clones(machine)


def test_the_unread_frames_of_a_replaced_connection_are_discarded(machine):
    restarted = dial(machine)
    restarted.say(Probe(sent_ns=7, echo_ns=next_probe(machine).sent_ns, held_ns=0, wall_ns=0, votes=True))
    assert not reaches_core(machine, machine.inbound[PEER])


def test_a_peer_that_cannot_be_dialled_takes_over_when_its_old_connection_closes(machine):
    known_clone(machine)
    earlier = next_probe(machine)
    moved = dial(machine)
    say_probe(machine, machine.inbound[PEER], echo_ns=earlier.sent_ns)  # from before the move, but read only now
    machine.rounds.connections.on_closed(machine.inbound[PEER])
    assert reaches_core(machine, moved)


def test_a_known_clone_does_not_stand_in_while_its_original_reconnects(machine):
    clone = known_clone(machine)
    machine.rounds.connections.on_closed(machine.inbound[PEER])
    assert not reaches_core(machine, clone)
    assert reaches_core(machine, dial(machine))


def test_a_clone_takes_over_once_the_address_leads_to_it(machine):
    clone = known_clone(machine)
    echo(machine, clone)
    assert reaches_core(machine, clone)
    assert not clones(machine)


def test_an_echo_that_is_old_or_invented_does_not_win_the_connection(machine):
    """A snapshot of a machine's memory contains a real stamp."""
    stamp_ns = next_probe(machine).sent_ns
    say_probe(machine, machine.inbound[PEER], echo_ns=stamp_ns)
    next_probe(machine)
    clone = dial(machine)
    for echo_ns in (stamp_ns, stamp_ns + 1, (1 << 64) - 1):
        say_probe(machine, clone, echo_ns=echo_ns)
    assert reaches_core(machine, machine.inbound[PEER])


def test_two_replicas_find_each_other_although_both_heard_a_clone_first(machine):
    other = Machine(me=PEER)
    from_other = dial(machine)
    to_other = other.connect(symbolic_replica(1))
    for _ in range(3):
        to_other.say(next_probe(machine))
        from_other.say(next_probe(other, 1))
        say_probe(machine, machine.inbound[PEER])
        say_probe(other, other.inbound[1])
    assert reaches_core(machine, from_other)
    assert reaches_core(other, to_other)


def test_a_clone_does_not_hide_the_death_of_the_primary(machine):
    connections = machine.rounds.connections
    connections.on_closed(machine.inbound[PEER])
    connections.on_closed(machine.outbound[PEER])
    dial(machine)
    connections.on_dial_refused(PEER)
    dial(machine)
    machine.run()
    assert [event for event in machine.events if isinstance(event, Connected | Unreachable)] == [Unreachable(PEER)]


def test_the_buffers_of_a_closed_standby_are_freed_immediately(machine):
    clone = weakref.ref(known_clone(machine))
    machine.rounds.connections.on_closed(clone())
    assert clone() is None


def test_a_crowd_of_clones_is_bounded_and_keeps_out_neither_the_original_nor_its_restart(machine):
    for _ in range(50):
        say_probe(machine, dial(machine))
    assert len(machine.rounds.accounts.peers[PEER].connections) == PEER_MAX.connections
    assert reaches_core(machine, machine.inbound[PEER])
    restarted = dial(machine)
    dial(machine)
    echo(machine, restarted)
    assert reaches_core(machine, restarted)
