"""A replica tracks each peer's wire version, and does not send messages that the peer cannot decode."""

from typing import Any
from unittest.mock import Mock

import pytest

from bft.protocol.messages import Authenticated, FetchBatches
from bft.sim.machine.transport import SimulatedTransport
from bft.sim.signatures.symbolic import symbolic_replica
from tests.unit.common.codec.later_forms import ShortNewView, add_later_forms
from tests.unit.replica.rounds.machine import Machine, seal

NEW_FORM: Any = Authenticated(ShortNewView(1, (), 1), b"payload", bytes(64))
OLD_FORM = FetchBatches(7)


@pytest.fixture(autouse=True)
def later_forms(monkeypatch):
    add_later_forms(monkeypatch)


def test_the_wire_version_of_a_peer_comes_from_the_outbound_connection():
    machine = Machine()
    connections = machine.rounds.connections
    machine.outbound[0].wire_version = 15
    machine.inbound[2].wire_version = 15
    connections.close(connections.outbound[3])
    assert [connections.wire_version(peer) for peer in (0, 2, 3)] == [15, 14, None]


def test_a_newer_message_format_is_dropped_only_for_old_peers():
    machine = Machine()
    outgoing = machine.rounds.outgoing
    machine.outbound[2].wire_version = 15
    machine.outbound[3].wire_version = 15
    outgoing.dropped.clear()
    outgoing.send((0, 2, 3), NEW_FORM)
    outgoing.send((0, 2, 3), OLD_FORM)
    outgoing.submit()
    assert [peer for peer, pipe in machine.outbound.items() if NEW_FORM in pipe.sent] == [2, 3]
    assert all(OLD_FORM in pipe.sent for pipe in machine.outbound.values())
    assert outgoing.dropped == {0: 1}


@pytest.mark.parametrize(("wire_version", "carried"), [(14, [OLD_FORM]), (15, [NEW_FORM, OLD_FORM])])
def test_a_simulated_connection_carries_only_messages_that_its_wire_version_supports(wire_version, carried):
    on_flush = Mock()
    transport = SimulatedTransport(symbolic_replica(0), 0, on_read=Mock(), on_flush=on_flush, on_close=Mock())
    transport.wire_version = wire_version
    transport.send(seal(NEW_FORM))
    transport.send(seal(OLD_FORM))
    transport.flush()
    assert [frame.message for frame in on_flush.call_args.args[1]] == carried
