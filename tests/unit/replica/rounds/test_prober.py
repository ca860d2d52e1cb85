"""Probes measure round trips and clock offsets, and tolerate any values that a peer sends."""

import pytest

from bft.common.codec import Probe
from bft.protocol.parameters import MS, SECOND
from tests.unit.replica.rounds.machine import Machine


def exchange(machine: Machine, *, there_ns: int, back_ns: int, lead_ns: int = 0) -> None:
    """Send a probe to replica 0, which sends its own 300 ms after receiving it."""
    machine.rounds.prober.send(votes=True)
    ours = machine.outbound[0].heard(Probe)[-1]
    machine.now_ns += there_ns + 300 * MS
    theirs = Probe(sent_ns=7, echo_ns=ours.sent_ns, held_ns=300 * MS, wall_ns=machine.time_ns() + lead_ns, votes=True)
    machine.now_ns += back_ns
    machine.inbound[0].say(theirs)
    machine.run()


def test_a_round_trip_excludes_the_time_between_the_probes():
    exchange(machine := Machine(), there_ns=10 * MS, back_ns=30 * MS)
    assert machine.rounds.prober.heard[0].round_trip_ns == 40 * MS


@pytest.mark.parametrize(("there_s", "back_s"), [(0, 0), (90, 0), (0, 90)])
def test_clock_offset_bounds_stay_correct_however_late_a_probe_arrives(there_s, back_s):
    exchange(machine := Machine(), there_ns=there_s * SECOND, back_ns=back_s * SECOND, lead_ns=5 * SECOND)
    machine.now_ns += 60 * SECOND
    (lead,) = machine.rounds.prober.clock_leads()
    assert lead.least_ns <= 5 * SECOND <= lead.most_ns


def test_probe_results_are_dropped_when_the_connection_closes():
    exchange(machine := Machine(), there_ns=0, back_ns=0)
    machine.rounds.connections.on_closed(machine.inbound[0])
    assert not machine.rounds.prober.heard


def test_a_flood_of_extreme_probes_causes_no_traffic_and_no_error():
    machine = Machine()
    machine.rounds.prober.send(votes=True)
    ours = machine.outbound[0].sent.pop()
    huge = (1 << 64) - 1
    machine.inbound[0].say(
        *[Probe(huge, echo_ns, huge, huge, votes=True) for echo_ns in (huge, 0, 1, ours.sent_ns)] * 50
    )
    machine.run()
    machine.rounds.prober.send(votes=True)
    assert len(machine.outbound[0].heard(Probe)) == 1
    assert machine.rounds.prober.heard[0].round_trip_ns == 0
