"""Administrators, some hostile, that approve admin commands together."""

import pytest

from bft.governance.pending_commands import PendingCommands
from bft.protocol.messages import Authenticated, Batch, Request, RequestKind
from bft.sim.administrators import ApprovalChecker
from bft.sim.options import SimOptions
from bft.sim.simulation import scenario, simulate
from bft.sim.violation import Violation

pytestmark = pytest.mark.sim
SETTINGS = {"clients": 4, "administrators": 3, "byzantine_clients": ("replay", "two_faced"), "restarts": 3}


def test_hostile_administrators_alone_apply_no_command():
    assert scenario(1, **SETTINGS).accepted == 48


def test_an_admin_command_with_too_few_approvals_is_noticed(monkeypatch):
    approve = PendingCommands.approve

    def approve_for_all(self, proposal, request, name, application):
        for absent in ("somebody", "somebody else", name):
            approve(self, proposal, request, absent, application)

    monkeypatch.setattr(PendingCommands, "approve", approve_for_all)
    with pytest.raises(Violation, match="administrators signed an applied command"):
        scenario(1, **SETTINGS)


def test_garbage_of_a_hostile_client_counts_as_no_approval():
    """Seed 700132 ended the judge with an exception."""
    nonsense = Request(bytes(32), 1, 1, 0, RequestKind.PROPOSAL, (b"\x01\x02",))
    decisions = ApprovalChecker(threshold_min=2)
    decisions.on_executed(Batch(1, (Authenticated(nonsense, b"", b""),)))


def test_a_lagging_replica_is_not_checked_against_later_approvals():
    """The first replica executed two changes at once, and the checker never saw the state in between."""
    simulate(SimOptions.draw(200158, 4))


def test_administrators_decide_also_while_a_faulty_replica_ends_views():
    simulate(SimOptions.draw(400301, 4))
