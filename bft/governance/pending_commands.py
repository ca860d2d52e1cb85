"""Admin commands that wait for the approval of enough members, in the replicated state.

An approval is the signature of a member's administrator over the proposal's digest, in the present epoch.  So an
approval counts only for the command, proposer and time limit that the administrator was shown, and anybody can verify
the approval later.

Example: north, south, east and west decide, with a threshold of 3.  North proposes a policy, which counts as north's
approval.  South and east approve; then the command is applied.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from functools import cached_property
from typing import Any, Final

from bft.messagepack import pack_strict, typed_reader, unpack_bounded
from bft.protocol.messages import Digest, Request, RequestKind
from bft.protocol.parameters import SECOND
from bft.service import ApplicationError
from bft.service.results import encode_error
from bft.state.system_records import SystemRecord, SystemRecords
from bft_crypto.digests import tagged

COMMAND_BYTES_MAX: Final = 128 << 10
PER_MEMBER_MAX: Final = 16  # proposals, including closed proposals
PER_MEMBER_BYTES_MAX: Final = 2 * COMMAND_BYTES_MAX
VALID_NS_MAX: Final = 30 * 86_400 * SECOND
_TAG: Final = b"bft-proposal-v2"
_WITHDRAWAL_TAG: Final = b"bft-withdrawal-v1"
_VOID: Final = encode_error("void", "the members or their keys changed before it was approved: propose it again")
_read_record: Final = typed_reader(tuple[str, int, int, int, bytes, tuple[tuple[str, bytes], ...], bytes])


class CommandKind(IntEnum):
    """What an admin command changes."""

    REVOKE = 1  # a member's own list of revoked certificates, which needs no approval
    POLICY = 2  # `bft.governance.policy.PolicyChange`
    UPGRADE = 3  # `bft.governance.versions.UpgradeCommand`
    MEMBERS = 4  # `bft.proofs.changes.Change`; ends the epoch


@dataclass
class PendingCommand:
    """A proposed admin command, and the approvals so far."""

    proposer: str  # a member
    since_ns: int  # on the agreed clock; higher than of the proposer's earlier proposals, so no proposal counts twice
    until_ns: int  # likewise; later approvals do not count
    kind: CommandKind
    command: bytes
    approvals: dict[str, bytes] = field(default_factory=dict)  # each member's signature, the proposer's first
    outcome: bytes = b""  # encoded, as of an operation; empty: not yet applied, withdrawn or void

    @cached_property
    def digest(self) -> Digest:
        """What an approval signs."""
        times = self.since_ns.to_bytes(8, "big"), self.until_ns.to_bytes(8, "big")
        return tagged(_TAG, bytes((self.kind,)), self.command, self.proposer.encode(), *times)

    def is_open(self, time_ns: int) -> bool:
        """Whether the proposal can still be approved at ``time_ns``."""
        return not self.outcome and time_ns <= self.until_ns

    def encode(self) -> bytes:
        """Return the record of the replicated state."""
        approvals = list(self.approvals.items())
        return pack_strict(
            [self.proposer, self.since_ns, self.until_ns, self.kind, self.command, approvals, self.outcome]
        )

    @classmethod
    def decode(cls, record: bytes) -> PendingCommand:
        """Decode a record that `encode` returned.  Raises ValueError."""
        proposer, since_ns, until_ns, kind, command, approvals, outcome = _read_record(record)
        if min(since_ns, until_ns) < 0:
            raise ValueError("a time is negative")
        return cls(proposer, since_ns, until_ns, CommandKind(kind), command, dict(approvals), outcome)


class PendingCommands:
    """The proposals, bounded for each member, so that no member can use up another's capacity.

    Every change happens while a batch executes, so all correct replicas have the same proposals.
    """

    def __init__(self, records: SystemRecords) -> None:
        self._records = records
        self._held: dict[Digest, PendingCommand] = {}

    def load(self) -> None:
        """Load the proposals from the replicated state."""
        found = [PendingCommand.decode(record) for _, record in self._records.items(SystemRecord.PENDING_COMMAND)]
        self._held = {proposal.digest: proposal for proposal in found}

    def __iter__(self) -> Iterator[PendingCommand]:
        """Yield the proposals, oldest first.

        The order depends on the content alone, so a replica that has loaded the proposals yields the same order.
        """
        return iter(sorted(self._held.values(), key=lambda proposal: (proposal.since_ns, proposal.digest)))

    def find(self, digest: bytes) -> PendingCommand:
        """Raises ApplicationError."""
        if digest not in self._held:
            raise ApplicationError("no_proposal", "there is no such proposal, or no longer")
        return self._held[digest]

    def find_open(self, digest: bytes, *, time_ns: int) -> PendingCommand:
        """Raises ApplicationError."""
        proposal = self.find(digest)
        if not proposal.is_open(time_ns):
            why = "is over already" if proposal.outcome else "was not approved in time: propose it again"
            raise ApplicationError("proposal_over", f"the proposal of {proposal.proposer} {why}")
        return proposal

    def add(self, new: PendingCommand, *, time_ns: int) -> None:
        """Keep a proposal, in place of the proposer's oldest closed ones.  Raises ApplicationError, changes nothing."""
        own = [held for held in self if held.proposer == new.proposer]
        if own and own[-1].since_ns >= new.since_ns:
            raise ApplicationError("overtaken", f"a later proposal of {new.proposer} came first: propose it again")
        closed = [held for held in own if not held.is_open(time_ns)]
        count, size = len(own) + 1, sum([len(held.command) for held in (*own, new)])
        evicted = 0
        while count > PER_MEMBER_MAX or size > PER_MEMBER_BYTES_MAX:
            if evicted == len(closed):
                raise ApplicationError(
                    "too_many_proposals",
                    f"{new.proposer} has {len(own) - evicted} open proposals: withdraw one, or wait until it is over",
                )
            count, size = count - 1, size - len(closed[evicted].command)
            evicted += 1
        for held in closed[:evicted]:
            self._remove(held)
        self._held[new.digest] = new

    def approve(self, proposal: PendingCommand, member: str, signature: bytes) -> None:
        """Record a verified approval; a second approval of the same member changes nothing."""
        proposal.approvals.setdefault(member, signature)
        self._write(proposal)

    def close(self, proposal: PendingCommand, outcome: bytes) -> None:
        """Record that the command was applied with the encoded result ``outcome``, or never will be."""
        proposal.outcome = outcome
        self._write(proposal)

    def on_epoch_ending(self, cause: PendingCommand, *, time_ns: int) -> None:
        """Close the open proposals, whose approvals count only in this epoch, and forget the other closed ones.

        Each member's latest proposal stays while that one or an earlier one could be proposed again, so that `add`
        refuses them.  Otherwise an id that an approver has reviewed could return, with other effects on other members.
        """
        latest = {proposal.proposer: proposal for proposal in self if time_ns <= proposal.since_ns + VALID_NS_MAX}
        for proposal in self:
            if not proposal.outcome:
                self.close(proposal, _VOID)
            elif proposal is not cause and proposal is not latest.get(proposal.proposer):
                self._remove(proposal)

    def upgrade_in(self, request: Request) -> bytes | None:
        """Return the upgrade command that the request proposes or approves, or None.

        The approval may come long after the proposal, when replicas have gone back to older code.
        """
        if request.kind is RequestKind.PROPOSAL:
            match decode_decision(request.operations[0]):
                case ["propose", CommandKind.UPGRADE, bytes(command), *_]:
                    return command
                case ["approve", bytes(digest), _] if digest in self._held:
                    proposal = self._held[digest]
                    return proposal.command if proposal.kind is CommandKind.UPGRADE and not proposal.outcome else None
        return None

    def _remove(self, proposal: PendingCommand) -> None:
        del self._held[proposal.digest]
        self._records.put(SystemRecord.PENDING_COMMAND, None, proposal.digest)

    def _write(self, proposal: PendingCommand) -> None:
        self._records.put(SystemRecord.PENDING_COMMAND, proposal.encode(), proposal.digest)


def withdrawal_of(digest: Digest) -> Digest:
    """What the proposer's administrator signs to withdraw the proposal; otherwise the thief of a CA could withdraw."""
    return tagged(_WITHDRAWAL_TAG, digest)


def encode_decision(*words: str | bytes | int) -> bytes:
    """Return a request about proposals; the session names the member.

    ("propose", kind, command, since_ns, until_ns, signature), ("approve", digest, signature), ("withdraw", digest,
    signature) and ("show", digest) are answered with the proposal's record.  ("list",) is answered with [agreed time,
    digest, ...].
    """
    return pack_strict(words)


def decode_decision(operation: bytes) -> list[Any]:
    """Return the words of a request about proposals; no words if the operation is no such request."""
    try:
        words = unpack_bounded(operation, array_max=6, arrays_max=1)
    except ValueError:
        words = None
    # A pattern takes True for a number, but `PendingCommand.decode` does not.
    return words if type(words) is list and bool not in map(type, words) else []
