"""An admin command is applied once, when the threshold of the members has signed it, and in no other way."""

from dataclasses import replace

import pytest
from msgspec import structs

from bft.common.proofs.changes import MemberChange
from bft.consensus.ports import Upgrade
from bft.governance.pending_commands import CommandKind, PendingCommand, encode_decision
from bft.governance.policy import PolicyChange
from bft.governance.versions import Versions
from bft.kv import encode_get, encode_put
from bft.protocol.contract.results import Ok
from bft.protocol.messagepack import unpack
from bft.protocol.messages import Request, RequestKind
from bft.protocol.rules.limits import COMMAND_BYTES_MAX, PROPOSALS_PER_MEMBER_MAX, VALID_NS_MAX
from bft.protocol.rules.prices import SMALL
from bft.protocol.rules.versions import NEWEST
from bft.state.system_records import SystemRecord
from bft_crypto.certificates import Role, der_of_pem
from bft_crypto.signatures import Domain
from tests.helpers.execution.consortium import (
    DAY_NS,
    FOUR,
    GovernedCluster,
    approval,
    authority,
    card,
    certificate,
    code,
    key_of,
    revocations,
    withdrawal,
)

POLICY, UPGRADE, MEMBERS = CommandKind.POLICY, CommandKind.UPGRADE, CommandKind.MEMBERS
ADD_ROLE = PolicyChange(0, (), (("role", "clerk"),)).encode()
LARGE = PolicyChange(0, (), tuple([("quota", b"%02d" % i + bytes(4000), 1, 1) for i in range(30)])).encode()
NOTHING_NEW = MemberChange(3)  # still ends the epoch


@pytest.fixture
def cluster() -> GovernedCluster:
    cluster = GovernedCluster()
    cluster.take_in()
    return cluster


def listed(cluster: GovernedCluster) -> list[bytes]:
    answer = cluster.call("west/admin", encode_decision("list"), kind=RequestKind.PROPOSAL)
    assert isinstance(answer, Ok)
    return list(unpack(answer.value)[1:])


# --- the threshold


def test_a_command_is_applied_with_the_approval_that_reaches_the_threshold(cluster):
    proposal = cluster.propose("north", POLICY, ADD_ROLE)
    assert code(cluster.approve("south", proposal)) == "open"
    assert not cluster.state.in_force.policy.roles
    assert code(cluster.approve("east", proposal)) == ""
    assert "clerk" in cluster.state.in_force.policy.roles
    assert code(cluster.approve("west", proposal)) == "proposal_over"


def test_with_a_threshold_of_one_a_proposal_is_applied_immediately():
    cluster = GovernedCluster.of_one()
    assert code(cluster.propose("owner", POLICY, ADD_ROLE)) == ""
    assert "clerk" in cluster.state.in_force.policy.roles


@pytest.mark.parametrize(
    ("kind", "command"),
    [(POLICY, ADD_ROLE), (UPGRADE, b"%d.2" % NEWEST), (MEMBERS, MemberChange(1).encode())],
    ids=["p", "u", "m"],
)
def test_a_member_has_one_vote_however_often_it_approves(cluster, kind, command):
    proposal = cluster.propose("north", kind, command)
    for member in ("north", "south", "south", "north"):
        assert code(cluster.approve(member, proposal)) == "open"


def test_a_member_cannot_vote_on_behalf_of_another_member(cluster):
    proposal = cluster.propose("north", POLICY, ADD_ROLE)
    assert code(cluster.approve("south", proposal, key="north")) == "not_signed"
    assert code(cluster.approve("north", proposal, key="south")) == "not_signed"


def test_a_ca_cannot_certify_clients_of_another_member(cluster):
    impostor = replace(authority("north"), public=structs.replace(authority("north").public, member="south"))
    pem = impostor.issue_client("admin", key_of("south/admin").public, Role.ADMIN)
    assert not cluster.register("south/admin", der_of_pem(pem))


def test_registration_rejects_foreign_replica_and_mismatched_certificates(cluster):
    assert not cluster.register("centre/admin")
    assert not cluster.register("north/r", der_of_pem(authority("north").issue_replica(key_of("north/r").public)))
    assert not cluster.register("north/alice", certificate("north/admin"))


def test_a_stolen_ca_key_cannot_propose_or_approve(cluster):
    """The thief has an admin certificate, and signs with that certificate's key."""
    proposal = cluster.propose("south", POLICY, ADD_ROLE)
    assert code(cluster.approve("north", proposal, key="north/admin")) == "not_signed"
    assert code(cluster.submit(cluster.draft("north", POLICY, ADD_ROLE), key="north/admin")) == "not_signed"
    assert listed(cluster) == [proposal.digest]


def test_a_non_admin_client_cannot_vote_even_with_an_administrator_signature(cluster):
    proposal = cluster.propose("north", POLICY, ADD_ROLE)
    for words in (
        ("list",),
        ("show", proposal.digest),
        ("reject", proposal.digest, withdrawal("north", proposal, cluster.config.domain)),
        ("approve", proposal.digest, proposal.approvals["north"]),
        cluster.proposing(cluster.draft("north", POLICY, ADD_ROLE)),
    ):
        refusal = cluster.call("north/alice", encode_decision(*words), kind=RequestKind.PROPOSAL)
        assert code(refusal) == "permission_denied"


def test_administrators_need_a_role_to_access_keys_but_not_to_vote(cluster):
    cluster.change_policy(("access-control",))
    for operation in (encode_get(b"k"), encode_put(b"k", b"")):
        assert code(cluster.call("north/admin", operation)) == "permission_denied"
    cluster.change_policy(removed=[("access-control",)])


# --- time and replay


@pytest.mark.parametrize(
    ("since_ns", "until_ns"), [(DAY_NS, 2 * DAY_NS), (-2, -1), (0, VALID_NS_MAX + 1)], ids=["early", "late", "long"]
)
def test_a_proposal_with_an_invalid_validity_period_is_rejected(cluster, since_ns, until_ns):
    draft = PendingCommand("north", cluster.now_ns + since_ns, cluster.now_ns + until_ns, POLICY, ADD_ROLE)
    assert code(cluster.submit(draft)) == "bad_operation"


def test_a_boolean_is_rejected_as_a_proposal_timestamp(cluster):
    """A replica could not load the proposal's record again."""
    cluster.register("north/admin")
    for executor in (cluster.executor, cluster.twin):
        executor.time_ns = 0
    cluster.now_ns = 5
    assert code(cluster.submit(PendingCommand("north", True, DAY_NS, POLICY, ADD_ROLE))) == "bad_operation"


def test_a_late_approval_does_not_count(cluster):
    proposal = cluster.propose("north", POLICY, ADD_ROLE)
    cluster.approve("south", proposal)
    cluster.now_ns += DAY_NS
    assert code(cluster.approve("east", proposal)) == "proposal_over"


def test_only_the_proposer_can_withdraw_a_proposal(cluster):
    proposal = cluster.propose("north", POLICY, ADD_ROLE)
    assert code(cluster.withdraw("south", proposal)) == "open"
    assert code(cluster.withdraw("north", proposal)) == "withdrawn"
    assert code(cluster.approve("south", proposal)) == "proposal_over"


def test_one_member_cannot_veto_by_voting_against_repeatedly(cluster):
    proposal = cluster.propose("north", POLICY, ADD_ROLE)
    assert [code(cluster.withdraw(member, proposal)) for member in ("west", "west", "west")] == ["open"] * 3
    cluster.take_in()
    assert [code(cluster.approve(member, proposal)) for member in ("south", "east")] == ["open", ""]


def test_a_proposal_ends_when_too_few_members_are_left_to_approve_it(cluster):
    proposal = cluster.propose("north", POLICY, ADD_ROLE)
    assert [code(cluster.withdraw(member, proposal)) for member in ("west", "south")] == ["open", "rejected"]


def test_a_withdrawn_approval_does_not_count_and_cannot_be_replayed(cluster):
    proposal = cluster.propose("north", POLICY, ADD_ROLE)
    cluster.approve("south", proposal)
    for _ in range(2):
        cluster.withdraw("south", proposal)
    assert code(cluster.approve("east", proposal)) == "open"
    assert code(cluster.approve("south", proposal)) == "voted_against"


def test_a_delayed_approval_does_not_override_a_later_vote_against(cluster):
    proposal = cluster.propose("north", POLICY, ADD_ROLE)
    words = "approve", proposal.digest, approval("south", proposal, cluster.config.domain)
    held = cluster.request("south/admin", encode_decision(*words), kind=RequestKind.PROPOSAL)
    cluster.withdraw("south", proposal)
    cluster.execute(held)
    assert code(cluster.approve("east", proposal)) == "open"


def test_a_seconded_proposal_stays_open_when_its_proposer_withdraws(cluster):
    proposal = cluster.propose("west", POLICY, ADD_ROLE)
    cluster.decide("north", "second", proposal.digest, approval("north", proposal, cluster.config.domain))
    cluster.take_in()
    assert code(cluster.withdraw("west", proposal)) == "open"
    assert [code(cluster.approve(member, proposal)) for member in ("south", "east")] == ["open", ""]


@pytest.mark.parametrize(
    ("kind", "parts", "refusal"),
    [
        (MEMBERS, {"reason": bytes(501)}, "bad_operation"),
        (POLICY, {"policy": ADD_ROLE}, "bad_operation"),
        (
            MEMBERS,
            {"policy": PolicyChange(0, (), tuple([("role", f"r{n:03}") for n in range(500)])).encode()},
            "bad_operation",
        ),
        (MEMBERS, {"policy": PolicyChange(0, (), (("grant", "ada", "unknown"),)).encode()}, "bad_policy"),
    ],
    ids=["long reason", "two policies", "long policy", "wrong policy"],
)
def test_a_proposal_with_an_invalid_reason_or_policy_is_rejected_immediately(cluster, kind, parts, refusal):
    draft = cluster.draft("north", kind, ADD_ROLE if kind is POLICY else NOTHING_NEW.encode())
    assert code(cluster.submit(replace(draft, **parts))) == refusal


def test_a_stolen_ca_key_cannot_withdraw_the_proposal_to_replace_it(cluster):
    """The thief has an admin certificate, and has seen north's approval and the withdrawal of another proposal."""
    other = cluster.propose("north", POLICY, ADD_ROLE)
    proposal = cluster.propose("north", MEMBERS, MemberChange(3, card=card("north", "r0", generations=[1])).encode())
    for signature in (
        withdrawal("north/admin", proposal, cluster.config.domain),
        withdrawal("north", other, cluster.config.domain),
        withdrawal("north", proposal, Domain("other", 0)),
        proposal.approvals["north"],
    ):
        assert code(cluster.decide("north", "reject", proposal.digest, signature)) == "not_signed"
    assert code(cluster.approve("south", proposal)) == "open"


def test_a_withdrawn_proposal_cannot_be_replayed_even_after_its_eviction(cluster):
    """Otherwise the approvals that the proposal had could be replayed too."""
    withdrawn = cluster.propose("north", POLICY, ADD_ROLE)
    cluster.withdraw("north", withdrawn)
    assert code(cluster.submit(withdrawn)) == "overtaken"
    for _ in range(PROPOSALS_PER_MEMBER_MAX):
        cluster.withdraw("north", cluster.propose("north", POLICY, ADD_ROLE))
    cluster.take_in()
    assert withdrawn.digest not in listed(cluster)
    assert code(cluster.submit(withdrawn)) == "overtaken"
    assert code(cluster.approve("south", withdrawn)) == "no_proposal"


def test_an_approval_does_not_count_for_the_same_command_in_another_proposal(cluster):
    first, second = (cluster.propose("north", POLICY, ADD_ROLE) for _ in range(2))
    signature = approval("south", first, cluster.config.domain)
    assert code(cluster.decide("south", "approve", second.digest, signature)) == "not_signed"


@pytest.mark.parametrize("domain", [Domain("other", 0), Domain("trade", 1)], ids=["cluster", "epoch"])
def test_an_approval_is_valid_only_for_its_cluster_and_epoch(cluster, domain):
    proposal = cluster.propose("north", POLICY, ADD_ROLE)
    assert (
        code(cluster.decide("south", "approve", proposal.digest, approval("south", proposal, domain))) == "not_signed"
    )


def test_a_proposal_dropped_at_an_epoch_change_cannot_be_replayed(cluster):
    withdrawn = cluster.propose("west", POLICY, ADD_ROLE)
    replay = cluster.proposing(withdrawn)
    cluster.withdraw("west", withdrawn)
    cluster.propose("west", POLICY, ADD_ROLE)
    for member in FOUR:
        cluster.register(f"{member}/admin")
    while cluster.executor.last_executed % 8:
        cluster.execute()
    cluster.agree(MEMBERS, NOTHING_NEW.encode())
    assert withdrawn.digest not in listed(cluster)
    assert code(cluster.decide("west", *replay)) == "changing"
    cluster.next_epoch()
    assert code(cluster.decide("west", *replay)) == "not_signed"


def test_a_proposal_id_cannot_be_reused_in_a_later_epoch(cluster):
    """At the time of its review, west's proposal would not have changed the threshold."""
    reviewed = cluster.propose("west", MEMBERS, NOTHING_NEW.encode())
    cluster.withdraw("west", reviewed)
    for threshold in (2, 4):
        cluster.change_members(MemberChange(threshold))
        assert code(cluster.submit(reviewed)) == "overtaken"


def test_an_epoch_change_drops_proposals_too_old_to_be_replayed(cluster):
    old = cluster.withdraw("west", cluster.propose("west", POLICY, ADD_ROLE))
    cluster.now_ns += VALID_NS_MAX
    cluster.execute()
    cluster.change_members(NOTHING_NEW)
    assert old.digest not in listed(cluster)


# --- changes of members


def test_an_old_card_cannot_reinstate_a_replaced_ca(cluster):
    cluster.change_members(MemberChange(3, card=card("south", "r1", generations=[1])), by="south")
    refusal = cluster.submit(cluster.draft("west", MEMBERS, MemberChange(3, card=card("south", "r1")).encode()))
    assert (code(refusal), "old card of south" in refusal.message) == ("bad_change", True)


def test_lowering_the_threshold_voids_pending_proposals(cluster):
    waiting = cluster.propose("west", POLICY, ADD_ROLE)
    cluster.change_members(MemberChange(2))
    assert code(cluster.decide("west", "show", waiting.digest)) == "void"
    assert code(cluster.approve("south", waiting)) == "proposal_over"
    assert code(cluster.approve("south", cluster.propose("west", POLICY, ADD_ROLE))) == ""


def test_only_one_of_two_pending_member_changes_takes_effect(cluster):
    first, second = (cluster.propose("north", MEMBERS, MemberChange(threshold).encode()) for threshold in (2, 4))
    for proposal in (first, second):
        cluster.approve("south", proposal)
        cluster.approve("east", proposal)
    assert [code(cluster.all_ready(cluster.approve("west", each))) for each in (first, second)] == ["", "proposal_over"]


def test_the_other_members_can_replace_the_lost_keys_of_a_member(cluster):
    cluster.register("west/admin")
    cluster.change_members(MemberChange(3, card=card("west", "new", generations=[1], administrator="west 2")))
    proposal = cluster.propose("north", POLICY, ADD_ROLE)
    assert code(cluster.approve("west", proposal)) == "UNKNOWN_SESSION"
    assert not cluster.register("west/admin")
    assert cluster.register("west/admin", certificate("west/admin", 1))
    assert code(cluster.approve("west", proposal)) == "not_signed"
    assert list(cluster.approve("west", proposal, key="west 2").approvals) == ["north", "west"]


def test_a_departed_member_loses_its_sessions_and_a_new_member_can_vote(cluster):
    for name in ("west/admin", "south/alice"):
        cluster.register(name)
    cluster.change_members(MemberChange(3, leaves="west", card=card("centre", "new")))
    proposal = cluster.propose("north", POLICY, ADD_ROLE)
    assert code(cluster.approve("west", proposal)) == "UNKNOWN_SESSION"
    assert not cluster.register("west/admin")
    assert code(cluster.call("south/alice", encode_get(b"k"))) == ""
    assert list(cluster.approve("centre", proposal).approvals) == ["north", "centre"]
    cluster.take_in()


def test_ca_rotation_accepts_both_cas_until_the_old_ca_is_removed(cluster):
    cluster.register("west/old")
    cluster.change_members(MemberChange(3, card=card("west", "r3", generations=[0, 1])), by="west")
    assert cluster.register("west/new", certificate("west/new", 1))
    assert code(cluster.call("west/old", encode_get(b"k"))) == ""
    cluster.change_members(MemberChange(3, card=card("west", "r3", generations=[1])), by="west")
    assert [code(cluster.call(name, encode_get(b"k"))) for name in ("west/old", "west/new")] == ["UNKNOWN_SESSION", ""]


def test_an_impossible_member_change_is_rejected_immediately_with_a_reason(cluster):
    refusal = cluster.submit(cluster.draft("north", MEMBERS, MemberChange(3, leaves="centre").encode()))
    assert (refusal.code, refusal.message) == ("bad_change", "centre is not a member")
    assert listed(cluster) == []


# --- floods


@pytest.mark.parametrize(("command", "most"), [(ADD_ROLE, PROPOSALS_PER_MEMBER_MAX), (LARGE, 2)], ids=["many", "large"])
def test_each_member_has_its_own_limit_on_open_proposals(cluster, command, most):
    first, *_ = [cluster.propose("north", POLICY, command) for _ in range(most)]
    assert code(cluster.submit(cluster.draft("north", POLICY, command))) == "too_many_proposals"
    cluster.propose("south", POLICY, command)
    cluster.withdraw("north", first)
    cluster.propose("north", POLICY, command)
    assert len(list(cluster.state.records.items(SystemRecord.PENDING_COMMAND))) == most + 1


def test_expired_proposals_do_not_count_towards_the_limit(cluster):
    for _ in range(2):
        cluster.propose("north", POLICY, LARGE)
    cluster.now_ns += DAY_NS
    assert code(cluster.propose("north", POLICY, LARGE)) == "open"


@pytest.mark.parametrize(("kind", "size"), [(POLICY, COMMAND_BYTES_MAX + 1), (CommandKind.REVOKE, 1)])
def test_oversized_commands_and_revocations_cannot_be_proposed(cluster, kind, size):
    assert code(cluster.submit(cluster.draft("north", kind, bytes(size)))) == "bad_operation"


@pytest.mark.parametrize("kind", [POLICY, MEMBERS])
def test_a_refused_long_command_is_still_charged_to_its_member(cluster, kind):
    words = cluster.proposing(cluster.draft("north", kind, bytes(20_000)))
    request = cluster.request("north/admin", encode_decision(*words), kind=RequestKind.PROPOSAL)
    ((tenant, surplus),) = cluster.execute(request).surpluses
    assert tenant == "north/"
    assert surplus > SMALL


def test_a_batch_executes_only_one_maximum_size_revocation_list(cluster):
    lists = [cluster.request("north/alice", bytes(100 << 10), kind=RequestKind.REVOKE) for _ in range(2)]
    assert len(cluster.execute(*lists).outcomes) == 1


def test_a_batch_executes_at_most_two_maximum_size_cards(cluster):
    """Each card has hundreds of keys to check."""
    decision = encode_decision(*cluster.proposing(cluster.draft("north", MEMBERS, bytes(24 << 10))))
    cards = [cluster.request("north/admin", decision, kind=RequestKind.PROPOSAL) for _ in range(3)]
    assert len(cluster.execute(*cards).outcomes) <= 2


def test_changing_a_large_policy_is_charged_by_the_size_of_the_policy(cluster):
    cluster.agree(POLICY, LARGE)
    proposal = cluster.propose("north", POLICY, cluster.policy_change(("role", "clerk")))
    cluster.approve("south", proposal)
    last = encode_decision("approve", proposal.digest, approval("east", proposal, cluster.config.domain))
    ((_, surplus),) = cluster.execute(cluster.request("east/admin", last, kind=RequestKind.PROPOSAL)).surpluses
    assert surplus > SMALL


def test_a_flood_of_revocation_lists_does_not_starve_other_members(cluster):
    other = cluster.request("south/admin", encode_decision("list"), kind=RequestKind.PROPOSAL)
    flood = [cluster.request("north/alice", bytes(1 << 20), kind=RequestKind.REVOKE) for _ in range(4)]
    assert [outcome.name for outcome in cluster.execute(*flood, other).outcomes] == ["north/alice", "south/admin"]


# --- other replicas


def test_pending_approvals_survive_a_restart(cluster):
    proposal = cluster.propose("west", POLICY, ADD_ROLE)
    cluster.approve("south", proposal)
    cluster.restart()
    done = cluster.approve("east", proposal)
    assert (code(done), list(done.approvals)) == ("", ["west", "south", "east"])


def test_a_restored_cluster_has_no_proposal_and_keeps_the_revocations(cluster):
    cluster.propose("west", POLICY, ADD_ROLE)
    held = revocations("north", 1, [5])
    cluster.call("north/alice", held, kind=RequestKind.REVOKE)
    cluster.restart(from_backup=True)
    assert listed(cluster) == []
    assert list(cluster.executor.admin_commands.revocations.encoded.values()) == [held]


# --- upgrades


def verdict(cluster: GovernedCluster, name: str, *words: str | bytes | int) -> Upgrade | None:
    return cluster.executor.upgrade_in(
        cluster.request(name, encode_decision(*words), kind=RequestKind.PROPOSAL).message
    )


@pytest.mark.parametrize(
    ("name", "versions", "expected"),
    [
        ("north/admin", b"%d.2" % NEWEST, Upgrade.PERMITTED),
        ("north/admin", b"99.1", Upgrade.UNKNOWN_VERSION),
        ("north/alice", b"%d.2" % NEWEST, Upgrade.NOT_PERMITTED),
        ("north/alice", b"99.1", Upgrade.UNKNOWN_VERSION),
        ("centre/admin", b"%d.2" % NEWEST, Upgrade.NOT_PERMITTED),
    ],
)
def test_an_upgrade_proposal_requires_an_administrator_and_a_known_version(cluster, name, versions, expected):
    cluster.state.release.known_versions = Versions(NEWEST, 2)
    assert verdict(cluster, name, *cluster.proposing(cluster.draft("north", UPGRADE, versions))) is expected


def test_a_downgraded_replica_refuses_approvals_of_an_unknown_version(cluster):
    """After the replicas were rolled back to the old code, such an approval used to stop all of them."""
    cluster.state.release.known_versions = Versions(NEWEST, 2)
    words = "approve", cluster.propose("north", UPGRADE, b"%d.2" % NEWEST).digest, b""
    assert verdict(cluster, "south/admin", *words) is Upgrade.PERMITTED
    cluster.state.release.known_versions = Versions(NEWEST, 1)
    assert verdict(cluster, "south/admin", *words) is Upgrade.UNKNOWN_VERSION


def test_unrelated_requests_are_not_classified_as_upgrades(cluster):
    assert verdict(cluster, "south/admin", "approve", cluster.propose("north", POLICY, ADD_ROLE).digest, b"") is None
    operation = encode_decision(*cluster.proposing(cluster.draft("north", UPGRADE, b"%d.2" % NEWEST)))
    assert cluster.executor.upgrade_in(Request(bytes(32), 7, 1, 0, RequestKind.APPLICATION, (operation,))) is None
