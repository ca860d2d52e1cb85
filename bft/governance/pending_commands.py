"""Admin commands that wait for the approval of enough members, in the replicated state.

An approval is the signature of a member's administrator over the proposal's digest, in the present epoch.  So an
approval counts only for the command, proposer and time limit that the administrator was shown, and anybody can verify
the approval later.

Example: north, south, east and west decide, with a threshold of 3.  North proposes a policy, which counts as north's
approval.  West votes against it, which is no veto.  South and east approve; then the command is applied.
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
    RESTORE = 15  # no command, but a line of the audit trail: `bft.governance.audit_trail.Restore`


@dataclass
class PendingCommand:
    """A proposed admin command, and the approvals so far."""

    proposer: str  # a member
    since_ns: int  # on the agreed clock; higher than of the proposer's earlier proposals, so no proposal counts twice
    until_ns: int  # likewise; later approvals do not count
    kind: CommandKind
    command: bytes
    approvals: dict[str, bytes] = field(default_factory=dict)  # each member's signature
    outcome: bytes = b""  # encoded, as of an operation; empty: not yet applied, withdrawn or void
    reason: bytes = b""  # the proposer's words, in UTF-8 if the proposer is correct
    policy: bytes = b""  # beside a change of the members: a `PolicyChange` that is applied with it
    seconders: tuple[str, ...] = ()  # members that came to propose the same, so the proposer alone cannot withdraw it
    against: tuple[str, ...] = ()  # the members that voted no
    roll_call: RollCall | None = None  # of a change of the members that the threshold has approved

    @cached_property
    def digest(self) -> Digest:
        """What an approval signs."""
        times = self.since_ns.to_bytes(8, "big"), self.until_ns.to_bytes(8, "big")
        return tagged(_TAG, bytes((self.kind,)), self.command, self.proposer.encode(), *times, self.reason, self.policy)

    @property
    def size(self) -> int:
        """The bytes that count for the proposer's limit."""
        return len(self.command) + len(self.policy)

    def is_open(self, time_ns: int) -> bool:
        """Whether the proposal can still take effect at ``time_ns``."""
        return not self.outcome and time_ns <= self.until_ns

    def encode(self) -> bytes:
        """Return the record of the replicated state."""
        return pack_strict([self.signed_record(), self.outcome, self.seconders, self.against, self.roll_call])

    def signed_record(self) -> bytes:
        """The proposal with its approvals, which anybody can verify."""
        parts = self.since_ns, self.until_ns, self.kind, self.command, self.reason, self.policy
        return pack_strict([self.proposer, *parts, list(self.approvals.items())])

    def proposing(self, signature: bytes) -> tuple[str | bytes | int, ...]:
        """The words with which the proposer submits it; see `encode_decision`."""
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
        """Decode a record that `encode` returned.  Raises ValueError."""
        signed, outcome, seconders, against, call = _read_record(record)
        return replace(cls.decode_signed(signed), outcome=outcome, seconders=seconders, against=against, roll_call=call)

    @classmethod
    def decode_signed(cls, record: bytes) -> PendingCommand:
        """Decode what `signed_record` returned.  Raises ValueError."""
        proposer, since_ns, until_ns, kind, command, reason, policy, approvals = _read_signed(record)
        if min(since_ns, until_ns) < 0:
            raise ValueError("a time is negative")
        return cls(proposer, since_ns, until_ns, CommandKind(kind), command, dict(approvals), b"", reason, policy)


class PendingCommands:
    """The proposals, bounded for each member, so that no member can use up another's capacity.

    Every change happens while a batch executes, so all correct replicas have the same proposals.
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
        """The approved changes of members that wait for their replicas."""
        return [(each, each.roll_call) for each in self.waiting.values() if each.roll_call and each.is_open(time_ns)]

    def __iter__(self) -> Iterator[PendingCommand]:
        """Yield the proposals, oldest first.

        The order depends on the content alone, so a replica that has loaded the proposals yields the same order.
        """
        return iter(sorted(self._held.values(), key=lambda proposal: (proposal.since_ns, proposal.digest)))

    def find(self, digest: bytes) -> PendingCommand:
        """Raises ApplicationError."""
        if digest not in self._held:
            raise RefusalKind.PROPOSAL_MISSING.error()
        return self._held[digest]

    def find_open(self, digest: bytes, *, time_ns: int) -> PendingCommand:
        """Raises ApplicationError."""
        proposal = self.find(digest)
        if not proposal.is_open(time_ns):
            kind = RefusalKind.PROPOSAL_CLOSED if proposal.outcome else RefusalKind.PROPOSAL_EXPIRED
            raise kind.error(member=proposal.proposer)
        return proposal

    def add(self, new: PendingCommand, *, time_ns: int) -> None:
        """Keep a proposal, in place of the proposer's oldest closed ones.  Raises ApplicationError, changes nothing."""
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
        """Record a verified approval; a second one of the same member changes nothing.  Raises ApplicationError.

        A vote against is final, because nothing shows which of two votes was signed first: a faulty primary can hold
        an approval back, and the thief of the member's CA can send either vote again.
        """
        if member in proposal.against:
            raise RefusalKind.VOTED_AGAINST.error(member=member)
        proposal.approvals.setdefault(member, signature)
        if seconds and member not in (proposal.proposer, *proposal.seconders):
            proposal.seconders += (member,)
        self._write(proposal)

    def reject(self, proposal: PendingCommand, member: str, *, threshold: int, members: int) -> None:
        """Record a verified vote against, which takes the member's approval back unless the threshold has approved.

        Until then the proposal ends when all who proposed it are against it, or too few members are left to approve it.
        The threshold can end it at any time.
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
        """Close the open proposals, whose approvals count only in this epoch, and forget the other closed ones.

        Each member's latest proposal stays while that one or an earlier one could be proposed again, so that `add`
        refuses them.  Otherwise an id that an approver has reviewed could return, with other effects on other members.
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
    """What an administrator signs to vote against the proposal; otherwise the thief of a CA could vote."""
    return tagged(_REJECTION_TAG, digest)


def encode_decision(*words: str | bytes | int) -> bytes:
    """Return a request about proposals; the session names the member.

    `PendingCommand.proposing`, ("approve" or "second" or "reject", digest, signature) and ("show", digest) are answered
    with the proposal's record.  ("list",) is answered with [agreed time, digest, ...], and ("publish", files) with
    `bft.governance.releases.Published`.
    """
    return pack_strict(words)


def decode_decision(operation: bytes) -> list[Any]:
    """Return the words of a request about proposals; no words if the operation is no such request."""
    try:
        words = unpack_bounded(operation, array_max=8, arrays_max=1)
    except ValueError:
        words = None
    # A pattern takes True for a number, but `PendingCommand.decode` does not.
    return words if type(words) is list and bool not in map(type, words) else []
