"""Set up the situations in which a read has to wait or is refused."""

from bft.governance.policy import Policy
from tests.unit.replica.rounds.machine import Machine

NOBODY_MAY_READ = Policy([("access-control",)])


def prepare_a_batch(machine: Machine):
    machine.prepare(proposal := machine.propose(machine.request(machine.client("other"))))
    machine.run()
    return proposal
