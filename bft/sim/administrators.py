"""Simulated administrators, some hostile, that approve admin commands together, and the checker of the approvals.

All clients of the run are administrators, including the hostile clients.  The hostile clients are always fewer than the
threshold, so every applied command has the approval of a correct administrator.
"""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Sequence

from bft.execution.replicated_state import ReplicatedState
from bft.governance.administrators import Administrators, decode, encode_admission
from bft.governance.pending_commands import PendingCommand, decode_proposals, encode_decision
from bft.protocol.messages import Authenticated, Batch, ClientKey, Digest, Request, RequestKind, Seq
from bft.service.results import Ok, decode_result
from bft.sim.scheduler import SECOND
from bft.sim.symbolic import symbolic_name
from bft.state.system_records import SystemRecord

_ADMIN_SHARE = 0.3  # of a client's requests
_VALID_NS = 5 * SECOND


def first_administrators(threshold: int, clients: Sequence[ClientKey]) -> bytes:
    """The record of the state that the run begins with."""
    return Administrators.of(threshold, {symbolic_name(key): key for key in clients}).record


class SimulatedAdministrator:
    """A correct administrator: approves the proposals of correct administrators, and never removes any of them."""

    def __init__(
        self, seed: str, key: ClientKey, *, correct: Sequence[ClientKey], hostile: Sequence[ClientKey]
    ) -> None:
        self.random = random.Random(f"administrator {seed}")
        self._name = symbolic_name(key)
        self._correct = list(correct)
        self._hostile = list(hostile)
        self._correct_names = {symbolic_name(key) for key in correct}
        self._waiting: list[Digest] = []  # pending commands to approve

    def next(self, access_command: bytes) -> bytes | None:
        """A request about pending commands, or None if none is drawn; the request may propose `access_command`."""
        chance = self.random
        if chance.random() > _ADMIN_SHARE:
            return None
        if self._waiting:
            return encode_decision("approve", self._waiting.pop())
        if chance.random() < 0.4:
            return encode_decision("show")
        kind, command = chance.choice(
            ((RequestKind.RIGHTS, access_command), (RequestKind.ADMISSION, self._admission()))
        )
        return encode_decision("propose", int(kind), command, _VALID_NS)

    def _admission(self) -> bytes:
        chance = self.random
        stranger = f"stranger {chance.randrange(3)}"
        others = [key for key in self._hostile if chance.random() < 0.7]
        deciding = [[symbolic_name(key), key] for key in (*self._correct, *others)]
        threshold = chance.randint(max(2, len(self._hostile) + 1), len(self._correct))
        return chance.choice(
            (
                encode_admission("admit", stranger, chance.randbytes(32), False),
                encode_admission("expel", stranger),
                encode_admission("administrators", threshold, deciding),
            )
        )

    def hear(self, results: Sequence[bytes]) -> None:
        """Take the cluster's answer to a request of this administrator."""
        answer = decode_result(results[0]) if results else None
        if isinstance(answer, Ok):
            time_ns, _, found = decode_proposals(answer.value)
            self._waiting = [proposal.digest for proposal in found if self._would_approve(proposal, time_ns)]

    def _would_approve(self, proposal: PendingCommand, time_ns: int) -> bool:
        return (
            proposal.is_open(time_ns)
            and proposal.proposer in self._correct_names
            and self._name not in proposal.approvals
        )


class ApprovalChecker:
    """Checks that enough administrators signed every applied command, by the signed requests and not by the state.

    `threshold_min`: the lowest threshold of the run.
    """

    def __init__(self, threshold_min: int) -> None:
        self._threshold_min = threshold_min
        self._proposed: defaultdict[tuple[int, bytes], set[ClientKey]] = defaultdict(set)
        self._approved: defaultdict[Digest, set[ClientKey]] = defaultdict(set)
        self._checked: set[Digest] = set()
        self._checked_until: Seq = -1
        self._governance: tuple[bytes | None, bytes | None] | None = None  # administrators and access rights

    def on_executed(self, batch: Batch) -> None:
        """Record the proposals and approvals that administrators signed."""
        for request in batch.requests:
            if request.message.kind is RequestKind.PROPOSAL:
                self._note(request)

    def _note(self, request: Authenticated[Request]) -> None:
        match decode(request.message.operations[0]):  # a hostile client may have sent anything
            case ["propose", int(kind), bytes(command), _]:
                self._proposed[kind, command].add(request.message.client)
            case ["approve", bytes(digest)]:
                self._approved[digest].add(request.message.client)

    def wrong(self, state: ReplicatedState, seq: Seq) -> str | None:
        """The violation in a correct replica's state after `seq`, or None.

        Only the replica that is ahead is checked, because the other replicas have to reach the same state anyway.
        """
        if seq <= self._checked_until:
            return None
        self._checked_until = seq
        governance = state.records.get(SystemRecord.ADMINISTRATORS), state.records.get(SystemRecord.ACCESS_CONTROL)
        if governance == self._governance:
            return None
        records = [record for _, record in state.records.items(SystemRecord.PENDING_COMMAND)]
        done = [proposal for proposal in map(PendingCommand.decode, records) if proposal.outcome == b"\0"]
        fresh = [proposal for proposal in done if proposal.digest not in self._checked]
        if self._governance is not None and not fresh:
            return "access rights or administrators changed without an approved command"
        for proposal in fresh:
            signers = self._proposed[proposal.kind, proposal.command] | self._approved[proposal.digest]
            if len(signers) < self._threshold_min:
                return (
                    f"{len(signers)} administrators signed an applied command; the threshold is {self._threshold_min}"
                )
            self._checked.add(proposal.digest)
        self._governance = governance
        return None
