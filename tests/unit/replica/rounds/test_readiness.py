"""A replica answers a roll call automatically, and backups notice if the primary omits a READY statement."""

import pytest
from msgspec.structs import replace

from bft.consensus.recovery.restart import Recovery
from bft.governance.pending_commands import CommandKind
from bft.governance.roll_call import ready_statement
from bft.protocol.messages import Authenticated, Request, RequestKind
from bft.protocol.parameters import SECOND, Thresholds
from bft.protocol.rules.limits import VALID_NS_MAX
from bft.sim.signatures.symbolic import symbolic_change, symbolic_replica
from tests.helpers.consensus.symbolic_proposals import symbolic_proposal
from tests.unit.replica.rounds.machine import Machine

REPEAT_NS = Thresholds().roll_call_repeat_ns


@pytest.fixture
def backup() -> Machine:
    """Replica 1, just after the approval of a change of members."""
    machine = Machine()
    admin = machine.client("admin")
    session = machine.session(admin)
    proposal = symbolic_proposal(CommandKind.MEMBERS, symbolic_change(), since_ns=machine.executor.time_ns)
    machine.order(machine.registry.mint(Request(admin.remote.key, session, 1, 0, RequestKind.PROPOSAL, (proposal,))))
    return machine


def statement(machine: Machine, replica: int, *, late_ns: int = 0) -> Authenticated[Request]:
    (digest,) = machine.executor.admin_commands.proposals.waiting
    return machine.registry.mint(ready_statement(symbolic_replica(replica).key, digest, machine.time_ns() + late_ns))


def told(machine: Machine, peer: int) -> list[Authenticated[Request]]:
    """Return the distinct READY statements that were sent to the peer."""
    return list(map(machine.registry.mint, dict.fromkeys(machine.outbound[peer].heard(Request))))


def test_a_replica_tells_the_primary_and_all_backups_that_it_is_ready(backup):
    assert [[each.message.client for each in told(backup, peer)] for peer in (0, 2, 3)] == [[backup.key]] * 3


def test_a_replica_sends_no_new_ready_statement_once_its_own_is_ordered(backup):
    backup.order(*told(backup, 0))
    backup.run(5 * REPEAT_NS)
    assert len(told(backup, 2)) == 1
    assert (backup.core.view, backup.core.active) == (0, True)


def test_a_replica_with_a_possibly_outdated_state_does_not_poll_newcomers(backup, monkeypatch):
    monkeypatch.setattr(Recovery, "knows_admitted", False)
    backup.run(REPEAT_NS)
    assert len(backup.asked) == 1  # only the poll from the set-up


def test_a_backup_relays_ready_statements_from_peers_to_the_primary(backup):
    backup.order(*told(backup, 0))
    backup.inbound[2].say(theirs := statement(backup, 2))
    backup.run(SECOND // 2)
    assert theirs in told(backup, 0)


def test_a_backup_relays_at_most_one_needed_ready_statement_per_peer(backup):
    backup.order(own := told(backup, 0)[0])
    flood = [statement(backup, replica, late_ns=late_ns) for replica in (1, 7, 3) for late_ns in range(1, 9)]
    backup.inbound[3].say(*flood)
    backup.inbound[2].say(true := statement(backup, 3))
    backup.run(SECOND * 9 // 10)
    assert {each.digest for each in told(backup, 0)} == {own.digest, flood[16].digest, true.digest}


@pytest.mark.parametrize("odd", [{"session": 1}, {"acked": 1}, {"number": 1}, "padded"])
def test_a_backup_does_not_relay_an_invalid_ready_statement(backup, odd):
    backup.order(own := told(backup, 0)[0])
    true = statement(backup, 3).message
    fields = {"operations": (*true.operations, bytes(10_000))} if odd == "padded" else odd
    backup.inbound[3].say(backup.registry.mint(replace(true, **fields)))
    backup.run(SECOND // 2)
    assert told(backup, 0) == [own]


def test_a_backup_does_not_relay_a_ready_statement_for_an_expired_change(backup):
    backup.order(own := told(backup, 0)[0])
    backup.executor.time_ns += VALID_NS_MAX + SECOND
    backup.inbound[3].say(statement(backup, 3))
    backup.run(SECOND // 2)
    assert told(backup, 0) == [own]
