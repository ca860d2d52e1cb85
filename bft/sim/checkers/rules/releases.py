"""The rules for releases of a service and for the READY statements about them."""

from bft.governance.releases import Runs, subject_of
from bft.protocol.messages import Request, RequestKind
from bft.sim.checkers.rules.base import ClusterFacts, Moment, Rules, when
from bft.sim.checkers.rules.knowledge import Knowledge
from bft.sim.typed_service import PREDECESSOR, SUCCESSOR

_CODES: dict[type, str] = {release.service: release.code for release in (PREDECESSOR, SUCCESSOR)}


class ReleaseRules(Rules):
    """Checks "Releases" and the replica's part of "The roll call" in docs/consensus.md.

    `GovernanceChecker` checks that the releases which a state approves really had enough approvals.
    """

    def __init__(self, known: Knowledge, facts: ClusterFacts) -> None:
        super().__init__(known, facts)
        self._in_force = known.host.state.in_force
        self._release = known.host.state.release
        self._code = self._release.own.code

    @when(Moment.ROUND)
    def check_release_may_execute(self) -> None:
        """A replica executes only with the release that is in force in its state."""
        if not (self._code and self._release.may_execute):
            return
        loaded = _CODES.get(type(self.known.host.state.calls.service), self._code)
        if loaded != self._in_force.approved_code:
            self.fail(f"would execute batch {self.known.executed + 1} with a release that is not in force")

    @when(Moment.ENCODED, Request)
    def check_ready(self, request: Request) -> None:
        """A replica signs a READY only while it is voting, and says only what is true of its release."""
        known = self.known
        if request.kind is not RequestKind.READY or request.client != known.host.key:
            return
        if request.number != known.host.clock.wall_at(known.host.dated_ns):  # it relays an earlier statement
            return
        subject = subject_of(request)
        if isinstance(subject, Runs) and subject.code != self._code:
            self.fail("claimed to have a release that is not installed")
        elif known.is_recovering or known.is_repairing:
            self.fail("answered a roll call while it was not able to vote")
        elif subject is not None and not known.has_state:
            self.fail("made a statement about a release before it had caught up with its stable checkpoint")
