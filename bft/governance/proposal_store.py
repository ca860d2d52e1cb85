"""The part of the replicated state that holds admin commands until enough members have approved them."""

from collections.abc import Iterator
from typing import Final

from bft.errors import ApplicationError
from bft.governance.pending_commands import CommandKind, PendingCommand, decode_decision
from bft.governance.ports import GovernedState
from bft.governance.roll_call import RollCall
from bft.protocol.contract.results import encode_ok, encode_refusal
from bft.protocol.messages import Digest, Request, RequestKind
from bft.protocol.rules.limits import PROPOSAL_BYTES_PER_MEMBER_MAX, PROPOSALS_PER_MEMBER_MAX, VALID_NS_MAX
from bft.protocol.rules.refusals import RefusalKind
from bft.state.system_records import SystemRecord


class PendingCommands:
    """The stored proposals, with a separate limit for each member so that none can use up another's capacity.

    Proposals only change while a batch executes, so they are the same on all correct replicas.
    """

    def __init__(self, state: GovernedState) -> None:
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
        proposal.outcome = encode_ok(b"") if refusal is None else encode_refusal(refusal)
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
        if self._records.get(SystemRecord.PENDING_REVOCATIONS, proposal.digest):
            self._records.put(SystemRecord.PENDING_REVOCATIONS, None, proposal.digest)

    def _write(self, proposal: PendingCommand) -> None:
        self._records.put(SystemRecord.PENDING_COMMAND, proposal.encode(), proposal.digest)
