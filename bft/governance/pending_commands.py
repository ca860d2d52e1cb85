"""The part of the replicated state that holds admin commands until enough members have approved them.

An approval is a signature by a member's administrator over the proposal's digest, in the current epoch.  It is
therefore only valid for the command, proposer and time limit that the administrator was shown, and anybody can verify
it later.

Example: north, south, east and west decide, with a threshold of 3.  North proposes a policy, which counts as north's
approval.  West votes against it, but that is not a veto.  South and east approve, and the command is applied.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from enum import IntEnum
from functools import cached_property
from typing import Any, Final

from bft.governance.ports import GovernedState
from bft.governance.roll_call import RollCall
from bft.messagepack import pack_strict, typed_reader, unpack_bounded
from bft.protocol.messages import Digest, Request, RequestKind
from bft.rules.limits import (
    PROPOSAL_BYTES_PER_MEMBER_MAX,
    PROPOSALS_PER_MEMBER_MAX,
    VALID_NS_MAX,
)
from bft.rules.refusals import RefusalKind
from bft.service import ApplicationError
from bft.service.results import encode_ok, encode_refusal
from bft.state.system_records import SystemRecord
from bft_crypto.digests import tagged

_TAG: Final = b"bft-proposal-v3"
_REJECTION_TAG: Final = b"bft-rejection-v1"
_read_signed: Final = typed_reader(tuple[str, int, int, int, bytes, bytes, bytes, tuple[tuple[str, bytes], ...]])
_read_record: Final = typed_reader(tuple[bytes, bytes, tuple[str, ...], tuple[str, ...], RollCall | None])


class CommandKind(IntEnum):
    """What an admin command changes."""

    REVOKE = 1  # a member's own list of revoked certificates, which needs no approval
    POLICY = 2  # `bft.governance.policy.PolicyChange`
    UPGRADE = 3  # `bft.governance.versions.UpgradeCommand`
    MEMBERS = 4  # `bft.proofs.changes.MemberChange`; ends the epoch
    SETTINGS = 6  # `bft.governance.settings`
    RELEASE = 7  # `bft.governance.releases.ReleaseCommand`
    RESTORE = 15  # not a command, only an entry in the audit trail: `bft.governance.audit_trail.Restore`


@dataclass
class PendingCommand:
    """A proposed admin command and the approvals it has received so far."""

    proposer: str  # a member
    since_ns: int  # on the agreed clock; later than the proposer's earlier proposals, so that none can be replayed
    until_ns: int  # on the agreed clock; later approvals are not accepted
    kind: CommandKind
    command: bytes
    approvals: dict[str, bytes] = field(default_factory=dict)  # each member's signature
    outcome: bytes = b""  # encoded like an operation's result; empty until applied, withdrawn or void
    reason: bytes = b""  # the proposer's explanation, in UTF-8 if the proposer is correct
    policy: bytes = b""  # for a change of members: a `PolicyChange` that is applied together with it
    seconders: tuple[str, ...] = ()  # members that proposed the same, so the proposer alone cannot withdraw it
    against: tuple[str, ...] = ()  # the members that voted no
    roll_call: RollCall | None = None  # of a change of the members that the threshold has approved

    @cached_property
    def digest(self) -> Digest:
        """The digest that an administrator signs to approve this proposal."""
        times = self.since_ns.to_bytes(8, "big"), self.until_ns.to_bytes(8, "big")
        return tagged(_TAG, bytes((self.kind,)), self.command, self.proposer.encode(), *times, self.reason, self.policy)

    @property
    def size(self) -> int:
        """The number of bytes that count towards the proposer's limit."""
        return len(self.command) + len(self.policy)

    def is_open(self, time_ns: int) -> bool:
        """Return whether the proposal can still take effect at ``time_ns``."""
        return not self.outcome and time_ns <= self.until_ns

    def encode(self) -> bytes:
        """Encode the proposal as it is stored in the replicated state."""
        return pack_strict([self.signed_record(), self.outcome, self.seconders, self.against, self.roll_call])

    def signed_record(self) -> bytes:
        """Encode the proposal and its approvals in a form that anybody can verify."""
        parts = self.since_ns, self.until_ns, self.kind, self.command, self.reason, self.policy
        return pack_strict([self.proposer, *parts, list(self.approvals.items())])

    def proposing(self, signature: bytes) -> tuple[str | bytes | int, ...]:
        """Return the arguments to `encode_decision` with which the proposer submits this proposal."""
        return (
            "propose",
            int(self.kind),
            self.command,
            self.since_ns,
            self.until_ns,
            self.reason,
            self.policy,
            signature,
        )

    @classmethod
    def decode(cls, record: bytes) -> PendingCommand:
        """Decode the output of `encode`.  Raises ValueError."""
        signed, outcome, seconders, against, call = _read_record(record)
        return replace(cls.decode_signed(signed), outcome=outcome, seconders=seconders, against=against, roll_call=call)

    @classmethod
    def decode_signed(cls, record: bytes) -> PendingCommand:
        """Decode the output of `signed_record`.  Raises ValueError."""
        proposer, since_ns, until_ns, kind, command, reason, policy, approvals = _read_signed(record)
        if min(since_ns, until_ns) < 0:
            raise ValueError("the times of a proposal must not be negative")
        return cls(proposer, since_ns, until_ns, CommandKind(kind), command, dict(approvals), b"", reason, policy)


class PendingCommands:
    """The stored proposals, with a separate limit for each member so that none can use up another's capacity.

    Proposals only change while a batch executes, so they are the same on all correct replicas.
    """

    def __init__(self, state: GovernedState) -> None:
        self._state = state
        self._records = state.records
        self._held: dict[Digest, PendingCommand] = {}
        self.waiting: Final[dict[Digest, PendingCommand]] = {}  # those with a roll call and without an outcome

    def load(self) -> None:
        """Load the proposals from the replicated state."""
        found = [PendingCommand.decode(record) for _, record in self._records.items(SystemRecord.PENDING_COMMAND)]
        self._held = {proposal.digest: proposal for proposal in found}
        self.waiting.clear()
        self.waiting.update({each.digest: each for each in found if each.roll_call and not each.outcome})

    def roll_calls(self, time_ns: int) -> list[tuple[PendingCommand, RollCall]]:
        """Return the approved changes of members that are waiting for their replicas, each with its roll call."""
        return [(each, each.roll_call) for each in self.waiting.values() if each.roll_call and each.is_open(time_ns)]

    def __iter__(self) -> Iterator[PendingCommand]:
        """Yield the proposals, oldest first.

        The order depends only on their content, so it is the same on a replica that has loaded them from a checkpoint.
        """
        return iter(sorted(self._held.values(), key=lambda proposal: (proposal.since_ns, proposal.digest)))

    def find(self, digest: bytes) -> PendingCommand:
        """Return the proposal with this digest.  Raises ApplicationError if there is none."""
        if digest not in self._held:
            raise RefusalKind.PROPOSAL_MISSING.error()
        return self._held[digest]

    def find_open(self, digest: bytes, *, time_ns: int) -> PendingCommand:
        """Return the proposal with this digest.  Raises ApplicationError if it is missing, closed or expired."""
        proposal = self.find(digest)
        if not proposal.is_open(time_ns):
            kind = RefusalKind.PROPOSAL_CLOSED if proposal.outcome else RefusalKind.PROPOSAL_EXPIRED
            raise kind.error(member=proposal.proposer)
        return proposal

    def add(self, new: PendingCommand, *, time_ns: int) -> None:
        """Add a proposal, evicting the proposer's oldest closed ones if necessary.

        If this raises ApplicationError, nothing has changed.
        """
        own = [held for held in self if held.proposer == new.proposer]
        if own and own[-1].since_ns >= new.since_ns:
            raise RefusalKind.PROPOSAL_OVERTAKEN.error(member=new.proposer)
        closed = [held for held in own if not held.is_open(time_ns)]
        count = len(own) + 1
        size = sum([held.size for held in (*own, new)])
        evicted = 0
        while count > PROPOSALS_PER_MEMBER_MAX or size > PROPOSAL_BYTES_PER_MEMBER_MAX:
            if evicted == len(closed):
                raise RefusalKind.TOO_MANY_PROPOSALS.error(member=new.proposer, count=len(own) - evicted)
            count = count - 1
            size = size - closed[evicted].size
            evicted += 1
        for held in closed[:evicted]:
            self._remove(held)
        self._held[new.digest] = new

    def approve(self, proposal: PendingCommand, member: str, signature: bytes, *, seconds: bool = False) -> None:
        """Record a verified approval.  A member's second approval changes nothing.  Raises ApplicationError.

        A vote against is final, because there is no way to tell which of two votes was signed first: a faulty primary
        can hold back an approval, and an attacker who has stolen the member's CA can replay either vote.
        """
        if member in proposal.against:
            raise RefusalKind.VOTED_AGAINST.error(member=member)
        proposal.approvals.setdefault(member, signature)
        if seconds and member not in (proposal.proposer, *proposal.seconders):
            proposal.seconders += (member,)
        self._write(proposal)

    def reject(self, proposal: PendingCommand, member: str, *, threshold: int, members: int) -> None:
        """Record a verified vote against.  Until the threshold is reached, this also withdraws the member's approval.

        Before the threshold is reached, the proposal ends if all its proposers are against it, or if too few members
        remain to approve it.  A threshold of votes against ends it at any time.
        """
        if member not in proposal.against:
            proposal.against += (member,)
        if proposal.roll_call is None:
            proposal.approvals.pop(member, None)
        if proposal.roll_call is None and set(proposal.against) >= {proposal.proposer, *proposal.seconders}:
            self.close(proposal, RefusalKind.WITHDRAWN.error())
        elif len(proposal.against) >= threshold or (
            proposal.roll_call is None and members - len(proposal.against) < threshold
        ):
            self.close(proposal, RefusalKind.REJECTED.error())
        else:
            self._write(proposal)

    def call_roll(self, proposal: PendingCommand, call: RollCall) -> None:
        """Record the state of an approved change's roll call."""
        proposal.roll_call = call
        self.waiting[proposal.digest] = proposal
        self._write(proposal)

    def close(self, proposal: PendingCommand, refusal: ApplicationError | None = None) -> None:
        """Record that the command was applied, or why it never will be."""
        proposal.outcome = encode_ok(b"") if refusal is None else encode_refusal(refusal, self._state.rules)
        self.waiting.pop(proposal.digest, None)
        self._write(proposal)

    def on_epoch_ending(self, cause: PendingCommand, *, time_ns: int) -> None:
        """Close the open proposals, whose approvals are only valid in this epoch, and remove the other closed ones.

        Each member's latest proposal is kept for as long as it or an earlier one could be resubmitted, so that `add`
        refuses them.  Otherwise an id that an approver has reviewed could return with a different effect on the new
        set of members.
        """
        latest = {proposal.proposer: proposal for proposal in self if time_ns <= proposal.since_ns + VALID_NS_MAX}
        for proposal in self:
            if not proposal.outcome:
                self.close(proposal, RefusalKind.VOID_AFTER_EPOCH.error())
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
                case ["approve" | "second", bytes(digest), _] if digest in self._held:
                    proposal = self._held[digest]
                    return proposal.command if proposal.kind is CommandKind.UPGRADE and not proposal.outcome else None
        return None

    def _remove(self, proposal: PendingCommand) -> None:
        del self._held[proposal.digest]
        self.waiting.pop(proposal.digest, None)
        self._records.put(SystemRecord.PENDING_COMMAND, None, proposal.digest)

    def _write(self, proposal: PendingCommand) -> None:
        self._records.put(SystemRecord.PENDING_COMMAND, proposal.encode(), proposal.digest)


def rejection_of(digest: Digest) -> Digest:
    """Return the digest to sign for a vote against a proposal.  Without a signature, a stolen CA could cast votes."""
    return tagged(_REJECTION_TAG, digest)


def encode_decision(*words: str | bytes | int) -> bytes:
    """Encode a request about proposals.  The member is identified by the session.

    `PendingCommand.proposing`, ("approve" or "second" or "reject", digest, signature) and ("show", digest) are answered
    with the proposal's record.  ("list",) is answered with [agreed time, digest, ...], and ("publish", files) with
    `bft.governance.releases.Published`.
    """
    return pack_strict(words)


def decode_decision(operation: bytes) -> list[Any]:
    """Decode a request about proposals into its words.  Return an empty list if it is malformed."""
    try:
        words = unpack_bounded(operation, array_max=8, arrays_max=1)
    except ValueError:
        words = None
    # An `int` pattern matches True, but `PendingCommand.decode` would reject it.
    return words if type(words) is list and bool not in map(type, words) else []
