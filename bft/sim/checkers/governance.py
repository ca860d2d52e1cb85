"""Check that every change has enough approvals, and that no member impersonates another or exceeds its permissions.

The checker compares the replicas' state with the signatures created by `Members`.  It does not trust anything that a
replica has recorded.
"""

from collections import Counter
from collections.abc import Callable
from typing import NoReturn

from bft.execution.executor import BatchExecutor
from bft.governance.proposal_store import PendingCommands
from bft.governance.settings import encode_settings
from bft.governance.versions import Versions
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.messages import Authenticated, Digest, Outcome, Request, Seq
from bft.protocol.rules.limits import PROPOSALS_PER_MEMBER_MAX
from bft.sim.members import HOSTILE, TRESPASS, Members
from bft.sim.signatures.symbolic import symbolic_change


class GovernanceChecker:
    """Checks governance during one epoch, and calls `fail` with a description of any violation."""

    def __init__(self, members: Members, first_versions: Versions, fail: Callable[[str], NoReturn]) -> None:
        self._members = members
        self._first_versions = first_versions
        self._fail = fail
        self._checked_until: Seq = members.begun
        self._trespasses: set[Digest] = set()

    def on_attack(self, request: Authenticated[Request]) -> None:
        """Record a request sent by an attacker."""
        if any(TRESPASS in operation for operation in request.message.operations[:1]):
            self._trespasses.add(request.digest)

    def on_executed(self, outcome: Outcome) -> None:
        """Check an outcome that a correct replica reports as executed."""
        members = self._members
        if outcome.name != members.name_of(outcome.client):
            self._fail(f"{members.name_of(outcome.client)} was able to impersonate {outcome.name}")
        if outcome.seq > members.begun and members.member_of(outcome.client) not in members.present:
            self._fail(f"a request from {members.name_of(outcome.client)} was executed after its member had left")
        if outcome.request_digest in self._trespasses and any(
            isinstance(decode_result(r), Ok) for r in outcome.results
        ):
            self._fail(f"{outcome.name} read or wrote keys without permission")

    def on_step(self, executor: BatchExecutor) -> None:
        """Check the state of the most advanced replica.  The others must reach the same state, so they are skipped."""
        if executor.last_executed <= self._checked_until:
            return
        self._checked_until = executor.last_executed
        members = self._members
        state = executor.state
        members.clock_ns = executor.time_ns
        if state.in_force.policy not in (members.policy, members.first_policy):
            self._require_threshold(
                state.in_force.policy.record, f"revision {state.in_force.policy.revision} of the policy"
            )
            members.policy = state.in_force.policy
        if state.in_force.versions != self._first_versions:
            self._require_threshold(str(state.in_force.versions).encode(), "the upgrade")
        if state.in_force.settings:
            self._require_threshold(encode_settings(state.in_force.settings), "the change of settings")
        if executor.epoch_end is not None:
            self._require_threshold(symbolic_change(members.begun), "the change of members")
        self._check_proposals(executor.admin_commands.proposals)

    def _require_threshold(self, goal: bytes, what: str) -> None:
        signers = self._members.signers_of(goal)
        threshold = self._members.threshold
        if signers < threshold:
            self._fail(f"{what} took effect with approvals from {signers} members, but the threshold is {threshold}")

    def _check_proposals(self, proposals: PendingCommands) -> None:
        held: Counter[str] = Counter()
        for proposal in proposals:
            held[proposal.proposer] += 1
            if held[proposal.proposer] > PROPOSALS_PER_MEMBER_MAX:
                self._fail(
                    f"the state contains more than {PROPOSALS_PER_MEMBER_MAX} proposals from {proposal.proposer}"
                )
            for member in proposal.approvals:
                if not self._members.has_signed(member, proposal.digest):
                    self._fail(f"a proposal contains an approval that {member} never signed")
            call = proposal.roll_call
            if call and not self._members.ready[proposal.digest].issuperset(call.ready):
                self._fail("a replica is recorded as ready although it never reported being ready")
            is_applied = proposal.outcome and isinstance(decode_result(proposal.outcome), Ok)
            if call and is_applied and len(set(call.ready)) < call.quorum:
                self._fail("the membership changed before a quorum of replicas was ready")
            if proposal.proposer != HOSTILE and (b"withdrawn" in proposal.outcome or b"rejected" in proposal.outcome):
                self._fail(f"a proposal from {proposal.proposer} was withdrawn or rejected by another member")
