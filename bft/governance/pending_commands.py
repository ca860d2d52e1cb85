"""An admin command that is waiting for approvals, and the encoding of the decisions about it.

An approval is a signature by a member's administrator over the proposal's digest, in the current epoch.  It is
therefore only valid for the command, proposer and time limit that the administrator was shown, and anybody can verify
it later.

Example: north, south, east and west decide, with a threshold of 3.  North proposes a policy, which counts as north's
approval.  West votes against it, but that is not a veto.  South and east approve, and the command is applied.
"""

from dataclasses import dataclass, field, replace
from enum import IntEnum
from functools import cached_property
from typing import Any, Final

from bft.governance.roll_call import RollCall
from bft.protocol.messagepack import pack_strict, typed_reader, unpack_bounded
from bft.protocol.messages import Digest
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
    MEMBERS = 4  # `bft.common.proofs.changes.MemberChange`; ends the epoch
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
    roll_call: RollCall | None = None  # for a change of the members that the threshold has approved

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
        return cls(
            proposer=proposer,
            since_ns=since_ns,
            until_ns=until_ns,
            kind=CommandKind(kind),
            command=command,
            approvals=dict(approvals),
            outcome=b"",
            reason=reason,
            policy=policy,
        )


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
