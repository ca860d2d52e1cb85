"""Admin commands that wait for the approval of enough administrators, in the replicated state.

An administrator signs a request to propose or to approve with the key on record.  An approval names the digest of the
proposal, so the approval counts only for the command, proposer and time limit that the administrator was shown.

Example: north, south and west decide, with a threshold of 2.  North proposes to admit a client, which counts as north's
approval.  South approves; then the command is applied, and west is told so.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from bft.governance.administrators import Administrators, decode
from bft.messagepack import pack_strict, unpack
from bft.protocol.messages import Authenticated, Digest, Request, RequestKind
from bft.protocol.parameters import SECOND
from bft.service import OperationRefused
from bft.service.results import Error, decode_result, encode_error, encode_ok
from bft.state.system_records import SystemRecord, SystemRecords
from bft_crypto.digests import tagged

COMMAND_BYTES_MAX: Final = 16 << 10
# Proposals of one administrator, including closed proposals.  So all proposals fit into one answer.
PER_ADMINISTRATOR_MAX: Final = 32
PER_ADMINISTRATOR_BYTES_MAX: Final = 32 << 10  # of the proposed commands
VALID_NS_MAX: Final = 30 * 86_400 * SECOND
_TAG: Final = b"bft-proposal-v1"
_VOID: Final = encode_error("void", "the administrators changed before it was approved: propose it again")
# `expel` takes the place of REVOKE: a revocation list of the CA alone revokes no client.
_CAN_BE_PROPOSED: Final = frozenset(
    {
        RequestKind.RIGHTS,
        RequestKind.UPGRADE,
        RequestKind.CHANGE_REPLICA,
        RequestKind.ADMISSION,
    }
)


class Approval(NamedTuple):
    """An administrator's signed request, without the operation, which follows from the proposal."""

    name: str
    session: int
    number: int
    acked: int
    signature: bytes


@dataclass(slots=True)
class PendingCommand:
    """A proposed admin command, and the approvals so far."""

    kind: RequestKind
    command: bytes
    proposer: str
    since_ns: int  # on the agreed clock
    until_ns: int  # likewise; later approvals do not count
    approvals: dict[str, Approval] = field(default_factory=dict)  # by name, the proposer's first
    outcome: bytes = b""  # encoded, as of an operation; empty: not yet applied, withdrawn or void

    @classmethod
    def new(cls, kind: int, command: bytes, proposer: str, *, now_ns: int, valid_ns: int) -> PendingCommand:
        """Raises OperationRefused for a command that cannot be proposed."""
        if kind not in _CAN_BE_PROPOSED or len(command) > COMMAND_BYTES_MAX:
            raise OperationRefused(
                "bad_operation", f"a proposal is an admin command of at most {COMMAND_BYTES_MAX} bytes"
            )
        if not 0 < valid_ns <= VALID_NS_MAX:
            raise OperationRefused("bad_operation", "a proposal waits for approvals for 30 days at most")
        return cls(RequestKind(kind), command, proposer, now_ns, now_ns + valid_ns)

    @property
    def digest(self) -> Digest:
        """The name that an approval signs."""
        times = self.since_ns.to_bytes(8, "big"), self.until_ns.to_bytes(8, "big")
        return tagged(_TAG, bytes((self.kind,)), self.command, self.proposer.encode(), *times)

    def is_open(self, time_ns: int) -> bool:
        """Whether the proposal can still be approved at ``time_ns``."""
        return not self.outcome and time_ns <= self.until_ns

    def encode(self) -> bytes:
        """Return the record of the replicated state."""
        approvals = list(self.approvals.values())
        return pack_strict(
            [self.kind, self.command, self.proposer, self.since_ns, self.until_ns, approvals, self.outcome]
        )

    @classmethod
    def decode(cls, record: bytes) -> PendingCommand:
        """Decode a record that `encode` returned."""
        kind, command, proposer, since_ns, until_ns, approvals, outcome = unpack(record)
        signed = {approval[0]: Approval(*approval) for approval in approvals}
        return cls(RequestKind(kind), command, proposer, since_ns, until_ns, signed, outcome)


class PendingCommands:
    """The proposals, bounded for each administrator, so that no administrator can use up another's capacity.

    Every change happens while a batch executes, so all correct replicas have the same proposals.
    """

    def __init__(self) -> None:
        self._held: dict[Digest, PendingCommand] = {}

    def load(self, records: SystemRecords) -> None:
        """Load the proposals from the replicated state."""
        found = [PendingCommand.decode(record) for _, record in records.items(SystemRecord.PENDING_COMMAND)]
        self._held = {proposal.digest: proposal for proposal in found}

    def __iter__(self) -> Iterator[PendingCommand]:
        """Yield the proposals, oldest first.

        The order depends on the content alone, so a replica that has loaded the proposals yields the same order.
        """
        return iter(sorted(self._held.values(), key=lambda proposal: (proposal.since_ns, proposal.digest)))

    def propose(self, proposal: PendingCommand, request: Authenticated[Request], records: SystemRecords) -> None:
        """Keep a new proposal, with the proposer's approval.  Raises OperationRefused."""
        if proposal.digest in self._held:
            raise OperationRefused("proposed_already", "the same command was proposed at the same time")
        self._evict_closed(proposal, records)
        self._held[proposal.digest] = proposal
        self.approve(proposal, request, proposal.proposer, records)

    def find(self, digest: bytes, *, time_ns: int) -> PendingCommand:
        """Return an open proposal.  Raises OperationRefused."""
        proposal = self._held.get(digest)
        if proposal is None:
            raise OperationRefused("no_proposal", "there is no such proposal, or no longer")
        if not proposal.is_open(time_ns):
            why = "is over already" if proposal.outcome else "was not approved in time: propose it again"
            raise OperationRefused("proposal_over", f"the proposal of {proposal.proposer} {why}")
        return proposal

    def approve(
        self, proposal: PendingCommand, request: Authenticated[Request], name: str, records: SystemRecords
    ) -> None:
        """Record an administrator's approval; a second approval of the same administrator changes nothing."""
        message = request.message
        signed = Approval(name, message.session, message.number, message.acked, request.signature)
        proposal.approvals.setdefault(name, signed)
        self._write(proposal, records)

    def close(self, proposal: PendingCommand, outcome: bytes, records: SystemRecords) -> None:
        """Record that the command was applied with the encoded result ``outcome``, or never will be."""
        is_error = isinstance(decode_result(outcome), Error)
        proposal.outcome = outcome if is_error else encode_ok(b"")  # the answer may be long, and is not needed later
        self._write(proposal, records)

    def on_administrators_changed(self, now: Administrators, cause: PendingCommand, records: SystemRecords) -> None:
        """Close all open proposals, because an approval counts only while the administrators stay the same.

        The proposals of a former administrator are removed, except the proposal that is the ``cause``.
        """
        for proposal in self:
            if proposal is cause:
                continue
            if proposal.proposer not in now.deciding:
                self._remove(proposal, records)
            elif not proposal.outcome:
                self.close(proposal, _VOID, records)

    def upgrade_in(self, request: Request) -> bytes | None:
        """Return the upgrade command that the request issues, proposes or approves, or None.

        The approval may come long after the proposal, when replicas have gone back to older code.
        """
        if request.kind is RequestKind.UPGRADE:
            return request.operations[0]
        if request.kind is RequestKind.PROPOSAL:
            match decode(request.operations[0]):
                case ["propose", RequestKind.UPGRADE, bytes(command), _]:
                    return command
                case ["approve", bytes(digest)] if digest in self._held:
                    proposal = self._held[digest]
                    return proposal.command if proposal.kind is RequestKind.UPGRADE and not proposal.outcome else None
        return None

    def _evict_closed(self, new: PendingCommand, records: SystemRecords) -> None:
        """Evict the proposer's oldest closed proposals.  Raises OperationRefused, and changes nothing."""
        own = [held for held in self if held.proposer == new.proposer]
        closed = [held for held in own if not held.is_open(new.since_ns)]
        count, size = len(own) + 1, sum([len(held.command) for held in (*own, new)])
        evicted = 0
        while count > PER_ADMINISTRATOR_MAX or size > PER_ADMINISTRATOR_BYTES_MAX:
            if evicted == len(closed):
                still_open = len(own) - evicted
                raise OperationRefused(
                    "too_many_proposals",
                    f"{new.proposer} has {still_open} open proposals: withdraw one, or wait until it is over",
                )
            count, size = count - 1, size - len(closed[evicted].command)
            evicted += 1
        for held in closed[:evicted]:
            self._remove(held, records)

    def _remove(self, proposal: PendingCommand, records: SystemRecords) -> None:
        del self._held[proposal.digest]
        records.put(SystemRecord.PENDING_COMMAND, None, proposal.digest)

    def _write(self, proposal: PendingCommand, records: SystemRecords) -> None:
        records.put(SystemRecord.PENDING_COMMAND, proposal.encode(), proposal.digest)


def encode_decision(*words: str | bytes | int) -> bytes:
    """Return an administrator's request about proposals.

    ("propose", kind, command, ns until the proposal is void), ("approve", digest), ("withdraw", digest) or ("show",).
    """
    return pack_strict(words)


def encode_proposals(time_ns: int, administrators: Administrators, proposals: Iterable[PendingCommand]) -> bytes:
    """Return the answer to an administrator's query for all proposals; `decode_proposals` reads the answer."""
    return pack_strict([time_ns, administrators.record, [proposal.encode() for proposal in proposals]])


def decode_proposals(answer: bytes) -> tuple[int, Administrators, list[PendingCommand]]:
    """The agreed time, the administrators, and all proposals, oldest first."""
    time_ns, administrators, proposals = unpack(answer)
    return time_ns, Administrators(administrators), [PendingCommand.decode(record) for record in proposals]
