"""An approved member change takes effect only when a quorum of the next epoch is ready at about the same time."""

from dataclasses import replace

import pytest

from bft.common.proofs.changes import MemberChange
from bft.governance.pending_commands import CommandKind, PendingCommand
from bft.governance.roll_call import Spans
from bft.ops.descriptions.commands import state
from bft.protocol.messages import RequestKind
from bft.protocol.parameters import SECOND, Parameters
from tests.helpers.execution.consortium import DAY_NS, FOUR, GovernedCluster, card, code, founded

ADMISSION = MemberChange(3, card=card("centre", "new"))
LENGTH_NS, AGE_NS_MAX = Spans.of(Parameters(n=4))


@pytest.fixture
def cluster() -> GovernedCluster:
    return GovernedCluster()


def approved(cluster: GovernedCluster, change: MemberChange = ADMISSION, policy: bytes = b"") -> PendingCommand:
    draft = replace(cluster.draft("north", CommandKind.MEMBERS, change.encode()), policy=policy)
    cluster.submit(draft)
    cluster.approve("south", draft)
    proposal = cluster.approve("east", draft)
    assert isinstance(proposal, PendingCommand)
    return proposal


def test_a_change_without_a_ready_quorum_lists_the_missing_replicas(cluster):
    waiting = cluster.ready(approved(cluster), "r0", "r1", "r2", "r2")
    assert (code(waiting), cluster.executor.epoch_end) == ("open", None)
    said = state(waiting, cluster.now_ns, cluster.config)
    assert "waiting for 1 of: replica 3 of west" in said
    assert "replica 4 of centre" in said


def test_a_joining_replica_can_complete_the_roll_call_quorum(cluster):
    proposal = cluster.ready(approved(cluster), "r0", "r1", "r2")
    cluster.take_in()
    assert code(cluster.ready(proposal, "new")) == ""
    cluster.next_epoch()
    assert len(cluster.config.replicas) == 5


def test_only_replicas_of_the_next_epoch_count_in_a_roll_call(cluster):
    proposal = approved(cluster, MemberChange(2, leaves="west"))
    assert code(cluster.ready(proposal, "r3", "stranger", "north", "r0")) == "open"


def test_a_ready_statement_counts_only_for_the_change_it_refers_to(cluster):
    first, second = approved(cluster), approved(cluster, MemberChange(4))
    cluster.ready(first, "r0", "r1")
    assert code(cluster.ready(second, "r2")) == "open"


def test_ready_statements_expire_and_must_be_repeated(cluster):
    proposal = cluster.ready(approved(cluster), "r0", "r1", "r2")
    cluster.now_ns += LENGTH_NS
    assert code(cluster.ready(proposal, "new")) == "open"
    assert code(cluster.ready(proposal, "r0", "r1", "r2")) == ""


def test_a_ready_statement_delayed_by_a_faulty_primary_does_not_count(cluster):
    proposal = cluster.ready(approved(cluster), "r0", "r1", "r2")
    assert code(cluster.ready(proposal, "r3", wall_ns=cluster.now_ns - AGE_NS_MAX)) == "open"


def test_a_faulty_replica_cannot_keep_restarting_the_roll_call(cluster):
    proposal = approved(cluster)
    call = cluster.ready(proposal, "r0", "r3").roll_call
    cluster.now_ns += 2 * LENGTH_NS
    assert cluster.ready(proposal, "r3").roll_call == call


def test_a_primary_cannot_block_its_removal_by_delaying_ready_statements(cluster):
    assert code(cluster.agree(CommandKind.SETTINGS, b"request_timeout_ms=60000")) == ""
    proposal = cluster.ready(approved(cluster, MemberChange(2, leaves="west")), "r0")
    cluster.now_ns += 60 * SECOND
    assert code(cluster.ready(proposal, "r1", wall_ns=cluster.now_ns - 60 * SECOND)) == ""


def test_a_primary_cannot_block_its_removal_by_skewing_its_clock():
    config, bound_ns = founded(*FOUR, threshold=3), 3600 * SECOND
    cluster = GovernedCluster(replace(config, parameters=replace(config.parameters, clock_bound_ns=bound_ns)))
    proposal = approved(cluster, MemberChange(2, leaves="west"))
    assert code(cluster.ready(proposal, "r0", "r1", wall_ns=cluster.now_ns - bound_ns)) == ""


def test_ready_statements_before_the_last_approval_are_ignored(cluster):
    proposal = cluster.propose("north", CommandKind.MEMBERS, MemberChange(4).encode())
    assert code(cluster.ready(proposal, "r0", "r1", "r2", "r3")) == "open"


def test_an_extra_approval_does_not_restart_the_roll_call(cluster):
    proposal = cluster.ready(approved(cluster), "r0", "r1", "r2")
    cluster.approve("west", proposal)
    assert code(cluster.ready(proposal, "new")) == ""


def test_an_expired_member_change_does_not_take_effect(cluster):
    proposal = approved(cluster)
    cluster.now_ns += DAY_NS
    assert code(cluster.ready(proposal, "r0", "r1", "r2", "r3")) == "open"


def test_a_waiting_change_blocks_no_other_proposal(cluster):
    proposal = approved(cluster)
    cluster.change_policy(("role", "meanwhile"))
    cluster.change_members(MemberChange(4))
    assert code(cluster.ready(proposal, "r0", "r1", "r2", "r3")) == "void"


def test_withdrawing_an_approved_change_requires_a_threshold_of_members(cluster):
    proposal = approved(cluster)
    assert [code(cluster.withdraw(each, proposal)) for each in ("north", "south", "west")] == [
        "open",
        "open",
        "rejected",
    ]
    assert code(cluster.ready(proposal, "r0", "r1", "r2", "r3")) == "rejected"


def test_an_epoch_proof_stays_valid_if_an_approver_later_votes_against(cluster):
    proposal = approved(cluster)
    cluster.withdraw("north", proposal)
    cluster.all_ready(proposal)
    cluster.next_epoch()
    assert cluster.config.member("centre") is not None


def test_a_member_gets_its_rights_when_it_joins_and_no_earlier(cluster):
    proposal = approved(cluster, policy=cluster.policy_change(("grant", "centre/*", "root")))
    assert not cluster.state.in_force.policy.holders
    cluster.all_ready(proposal)
    assert list(cluster.state.in_force.policy.holders) == ["centre/*"]
    assert [line.kind for line in cluster.trail().lines] == [CommandKind.POLICY, CommandKind.MEMBERS]


def test_a_policy_change_voids_a_pending_admission_that_grants_rights(cluster):
    proposal = approved(cluster, policy=cluster.policy_change(("grant", "centre/*", "root")))
    cluster.change_policy(("role", "meanwhile"))
    assert code(cluster.all_ready(proposal)) == "void"


def test_a_ready_statement_from_a_client_is_ignored(cluster):
    proposal = cluster.ready(approved(cluster), "r0", "r1", "r2")
    assert code(cluster.call("west/admin", proposal.digest, kind=RequestKind.READY)) == ""
    assert cluster.executor.epoch_end is None
