"""The rules for releases of a service and for the READY statements about them."""

from __future__ import annotations

from bft.governance.releases import IsApproved, Runs, subject_of
from bft.protocol.messages import ReplicaId, Request, RequestKind, Seq
from bft.sim.checkers.rules.base import ClusterFacts, Moment, Rules, when
from bft.sim.checkers.rules.knowledge import Knowledge


class ReleaseRules(Rules):
    """Checks "Releases" and the replica's part of "The roll call" in docs/consensus.md.

    `GovernanceChecker` checks that the releases which a state approves really had enough approvals.
    """

    def __init__(self, known: Knowledge, facts: ClusterFacts) -> None:
        super().__init__(known, facts)
        self._in_force = known.host.state.in_force
        self._code = self._in_force.own.code
        self._vouched_until: Seq = self._in_force.own.approved_at  # by the disk, or by f + 1 peers
        self._claims: dict[ReplicaId, Seq] = {}

    @when(Moment.READ, Request)
    def _note_claim(self, sender: ReplicaId | None, request: Request) -> None:
        if sender is None or request.kind is not RequestKind.READY:
            return
        subject = subject_of(request)
        if isinstance(subject, IsApproved) and subject.code == self._code:
            self._claims[sender] = max(subject.seq, self._claims.get(sender, 0))
            self._vouched_until = max(self._vouched_until, self.vouched(list(self._claims.values())) or 0)

    @when(Moment.ROUND)
    def check_release_may_execute(self) -> None:
        """A release executes only if the state approves it, or up to a batch whose state f + 1 peers say does."""
        in_force = self._in_force
        if not (self._code and in_force.may_execute and in_force.is_bound):
            return
        if in_force.own.approved_at > self._vouched_until:
            self.fail(f"treats its release as approved at seq {in_force.own.approved_at} without f + 1 such claims")
        if self._code not in in_force.approved_codes and self.known.executed >= self._vouched_until:
            self.fail(f"would execute batch {self.known.executed + 1} with a release that is not approved")

    @when(Moment.ENCODED, Request)
    def check_ready(self, request: Request) -> None:
        """A replica signs a READY only while it is voting, and says only what is true of its release and its state."""
        known = self.known
        if request.kind is not RequestKind.READY or request.client != known.host.key:
            return
        if request.number != known.host.clock.wall_at(known.host.dated_ns):  # it relays an earlier statement
            return
        subject = subject_of(request)
        if isinstance(subject, IsApproved):
            is_true = subject.seq == known.executed and subject.code in self._in_force.approved_codes
            if subject.seq and (known.is_repairing or not is_true):
                self.fail(f"claimed without grounds that the state at seq {subject.seq} approves a release")
        elif isinstance(subject, Runs) and subject.code != self._code:
            self.fail("claimed to run a release that it does not run")
        elif known.is_recovering or known.is_repairing:
            self.fail("answered a roll call while it was not able to vote")
