"""Upgrade the typed service as its members and operators would, while requests and faults continue.

A member publishes and proposes the successor, and the operators install it on one replica after the other.  The
replicas do the rest themselves: they answer the roll call, switch to the successor and migrate the rows.
"""

import json
import random
from collections.abc import Sequence
from hashlib import sha256

from bft.execution.own_release import encode_declarations
from bft.governance.pending_commands import CommandKind
from bft.governance.releases import ReleaseCommand, encode_files
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.values.declarations import declarations_of
from bft.sim.clients.correct import SimulatedClient
from bft.sim.faults import Faults
from bft.sim.machine.hosts import Host
from bft.sim.machine.observed_state import UPGRADED
from bft.sim.options import SimOptions
from bft.sim.scheduler import Scheduler
from bft.sim.typed_service import PREDECESSOR, SUCCESSOR, NextRegisters


class Rollout:
    """The upgrade of one run.  `client` acts for the member that proposes it."""

    def __init__(self, options: SimOptions, scheduler: Scheduler, faults: Faults, client: SimulatedClient) -> None:
        self._scheduler = scheduler
        self._faults = faults
        self._client = client
        self._random = random.Random(f"rollout {options.seed}")
        self._pause_ns_max = options.fault_phase_ns // (options.n * self._random.choice((1, 2, 4)))
        self._is_approved = False

    def advance(self) -> None:
        """Take the next step, and repeat after a pause.  This never ends, because a new replica may still join."""
        machines = self._faults.machines
        self._is_approved |= any(SUCCESSOR.code in host.disk.release_note.approved for host in machines)
        if self._is_approved:
            self._install_on_one(machines)
        else:
            self._propose(machines)
        self._scheduler.after(self._random.randint(1, self._pause_ns_max), self.advance)

    def _propose(self, machines: Sequence[Host]) -> None:
        """Publish the successor, or propose it if it is published.  A refused request is repeated later."""
        if self._client.is_governing:
            return
        known = [host.state.in_force.releases for host in machines if host.up]
        if any(releases.has_published(SUCCESSOR.code, in_force=PREDECESSOR.code) for releases in known):
            self._client.propose(CommandKind.RELEASE, _command().encode(), goal=str(UPGRADED).encode())
        else:
            self._client.publish(encode_files(SUCCESSOR.files))

    def _install_on_one(self, hosts: Sequence[Host]) -> None:
        if waiting := [host for host in hosts if host.release is PREDECESSOR]:
            self._faults.install_successor(self._random.choice(waiting))

    def lacking(self, hosts: Sequence[Host]) -> str:
        """Describe what is still missing from the upgrade at these running replicas, or return "" if it is finished."""
        for host in hosts:
            in_force = host.state.in_force
            is_in_force = (in_force.approved_code, in_force.versions) == (SUCCESSOR.code, UPGRADED)
            if not (is_in_force and host.state.release.may_execute):
                return "the successor has not taken effect"
            if not all(report.is_complete for report in host.state.reads.migrations()):
                return "the migration has not finished"
            answer = decode_result(host.read(NextRegisters.unfinished.encode(), self._client.key)[1])
            if not isinstance(answer, Ok):
                return f"the successor refuses to read its rows: {answer.code}"
            if unfinished := json.loads(answer.value):
                return str(unfinished)
        return ""


def _command() -> ReleaseCommand:
    declarations = encode_declarations(declarations_of(SUCCESSOR.service, UPGRADED.service))
    return ReleaseCommand(UPGRADED, SUCCESSOR.code, sha256(declarations).digest(), b"")
