"""Bring a replica's rounds to a checkpoint."""

from bft.protocol.messages import Checkpoint
from tests.unit.replica.rounds.machine import Machine


def reach_checkpoint(machine: Machine, *, root: bytes | None = None) -> None:
    """Order two batches, and deliver the peers' CHECKPOINTs."""
    for _ in range(2):
        machine.order(machine.request(machine.client()))
    seq = machine.core.last_executed
    for peer, pipe in machine.inbound.items():
        pipe.say(machine.registry.mint(Checkpoint(seq, root or machine.core.state_root, peer)))
    machine.run()
