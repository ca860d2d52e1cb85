"""One of four members is hostile, including its replica, CA and admin key. Decisions require three members."""

from typing import Any

import pytest

from bft.governance.admin_commands import AdminCommands
from bft.governance.policy import Policy
from bft.governance.proposal_store import PendingCommands
from bft.governance.revocations import Revocations
from bft.protocol.rules.limits import PROPOSALS_PER_MEMBER_MAX, TIMEOUTS
from bft.service import ApplicationError
from bft.sim.checkers import governance
from bft.sim.members import HOSTILE
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.signatures.symbolic import SymbolicMemberKeys
from bft.sim.simulation import Simulation
from bft.sim.violation import Violation

pytestmark = pytest.mark.sim
BRIEF = {"requests": 4, "fault_phase_ns": SECOND // 2}


def consortium(seed=1, **settings):
    usual: dict[str, Any] = {
        "threshold": 3,
        "requests": 8,
        "think_ns": 100 * MS,
        "fault_phase_ns": 2 * SECOND,
        "access_control": True,
        "byzantine_clients": ("seize:every_ms=15",),
    }
    return Simulation(SimOptions(seed=seed, **usual | settings))


@pytest.mark.slow
def test_a_hostile_member_can_neither_seize_control_nor_block_clients():
    world = consortium(byzantine=((0, "equivocate_one"),), restarts=2, session_requests=1, fault_phase_ns=4 * SECOND)
    assert world.run().accepted == 24
    proposals = world.correct[0].executor.admin_commands.proposals
    assert sum(proposal.proposer == HOSTILE for proposal in proposals) == PROPOSALS_PER_MEMBER_MAX
    assert len(world.clients[-1].keys) > world.options.parameters.sessions_max


def test_the_correct_members_change_the_policy_despite_a_hostile_member():
    world = consortium(byzantine=((3, "lying_replies"),), **BRIEF)
    assert world.run().accepted == 12
    assert world.members.policy.revision > 0


def test_the_members_upgrade_together():
    assert consortium(old_code=(1, 2), byzantine_clients=()).run().accepted == 24


def test_a_threshold_that_the_correct_members_cannot_reach_is_rejected():
    with pytest.raises(ValueError, match=r"threshold must be .* got 4"):
        consortium(threshold=4)


# --- each check can detect a bug

_ADMIT = SymbolicMemberKeys.admit
_ADD = PendingCommands.add


def _admit_as_the_certificate_says(self, certificate, *, client, time_ns):
    return _ADMIT(self, certificate, client=certificate[-len(client) :], time_ns=time_ns)


def _revoked_by_any_ca(self, authority, serial):
    return any(serial in listed.serials for listed in self.lists.values())


def _one_capacity_for_all(self, new, *, time_ns):
    if len(list(self)) >= 3:
        raise ApplicationError("too_many_proposals", "")
    _ADD(self, new, time_ns=time_ns)


def _apply_at_once(self, proposal, at):
    self._apply(proposal, at)


def _count_for_the_next_member(self, proposal, member, signature, **_):
    proposal.approvals.setdefault("member-1" if member == HOSTILE else member, signature)


@pytest.mark.parametrize(
    ("owner", "name", "bug", "noticed"),
    [
        (Policy, "of", lambda *_: None, "without permission"),
        (SymbolicMemberKeys, "admit", _admit_as_the_certificate_says, "impersonate member-"),
        (Revocations, "is_revoked", _revoked_by_any_ca, "a correct client's"),
        (AdminCommands, "_count_approvals", _apply_at_once, "the threshold is 3"),
        (PendingCommands, "approve", _count_for_the_next_member, "member-1 never signed"),
        (PendingCommands, "add", _one_capacity_for_all, "can no longer change the policy"),
        (governance, "PROPOSALS_PER_MEMBER_MAX", 2, "more than 2 proposals"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_bug_that_helps_the_hostile_member_is_detected(monkeypatch, owner, name, bug, noticed):
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(Violation, match=noticed):
        consortium(**BRIEF).run()


def test_a_session_that_outlives_its_certificate_authority_is_detected(monkeypatch):
    settings = {"changes": 1, "requests": 3, "fault_phase_ns": SECOND, "byzantine_clients": ("seize:every_ms=100",)}
    assert consortium(**settings).run().accepted == 9
    monkeypatch.setattr(SymbolicMemberKeys, "has_authority", lambda *_: True)
    with pytest.raises(Violation, match="after its member had left"):
        consortium(**settings).run()


def test_the_members_change_the_settings_while_replicas_crash() -> None:
    simulation = Simulation(SimOptions(seed=1, n=4, clients=3, threshold=2, requests=20, crashes=3, new_settings=3))
    simulation.run()
    (in_force,) = {tuple(sorted(host.state.in_force.settings.items())) for host in simulation.correct}
    assert dict(in_force).keys() > TIMEOUTS.keys()
