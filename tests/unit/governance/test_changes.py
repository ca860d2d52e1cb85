"""A change of the members leads every verifier to the same next epoch, or is refused with the reason."""

from dataclasses import replace

import pytest
from cryptography.hazmat.primitives.serialization import Encoding
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from bft.common.config import ClusterConfig
from bft.common.config.addresses import Address
from bft.common.config.cards import Card, CardReplica
from bft.common.config.members import Member
from bft.common.proofs.changes import MemberChange, approved_change
from bft.errors import InvalidMessage
from bft.governance.pending_commands import CommandKind
from bft.protocol.messagepack import pack
from bft.protocol.parameters import Beginning
from bft.protocol.quorum import Quorums
from bft_crypto.ca import _self_signed
from bft_crypto.certificates import read_authority
from bft_crypto.signatures import Domain
from tests.helpers.execution.consortium import FOUR, approval, approved, authority, card, founded, key_of, offer


@pytest.fixture
def four() -> ClusterConfig:
    return founded(*FOUR, threshold=3)


def previous(change: MemberChange, config: ClusterConfig) -> tuple[int | None, ...]:
    return change.apply(config).parameters.begins.previous


# --- numbering


def test_a_member_change_determines_the_configuration_of_the_next_epoch(four):
    after = MemberChange(4, view=2, card=card("centre", "new")).apply(
        replace(four, genesis_root=b"g"), seq=16, root=b"r"
    )
    assert [member.name for member in after.members] == ["centre", "east", "north", "south", "west"]
    assert (after.epoch, after.threshold, after.parameters.n, after.genesis_root) == (1, 4, 5, None)
    assert after.parameters.begins == Beginning(16, b"r", 2, (0, 1, 2, 3, None), epoch=1)
    assert after.replicas == (*four.replicas, offer("centre", "new").entry(4, "centre"))


def test_a_new_replica_takes_the_number_of_the_replica_that_it_replaces(four):
    assert previous(MemberChange(3, card=card("south", "new")), four) == (0, None, 2, 3)
    assert previous(MemberChange(3, leaves="south", card=card("centre", "new")), four) == (0, None, 2, 3)


def test_the_last_replica_is_renumbered_to_fill_a_gap():
    assert previous(MemberChange(3, leaves="south"), founded(*FOUR, "centre")) == (0, 4, 2, 3)
    assert previous(MemberChange(3, leaves="centre"), founded(*FOUR, "centre")) == (0, 1, 2, 3)
    assert previous(MemberChange(3, leaves="south"), founded(*FOUR, "east", "west", "south")) == (0, 5, 2, 3, 4)


def test_a_replica_keeps_its_number_and_key_when_its_address_changes(four):
    after = MemberChange(3, card=card("south", offer("south", "r1", "elsewhere")._replace(proof=b""))).apply(four)
    assert (after.replica_keys, after.replicas[1].peer) == (four.replica_keys, Address("elsewhere", 1))


def test_a_member_may_have_a_vote_and_no_replica(four):
    after = MemberChange(3, card=card("centre")).apply(four)
    assert (len(after.members), after.replicas) == (5, four.replicas)


@given(
    operators=st.lists(st.sampled_from(FOUR), min_size=1, max_size=10),
    leaves=st.sampled_from(["", *FOUR]),
    kept=st.sets(st.integers(0, 9)),
    new=st.integers(0, 2),
)
def test_every_valid_change_keeps_replica_numbers_contiguous_and_retains_a_quorum(operators, leaves, kept, new):
    before = founded("north", *operators)
    own = [f"r{entry.id}" for entry in before.replicas if entry.member == "north" and entry.id in {0, *kept}]
    labels = [*own, *[f"new{number}" for number in range(new)]]
    try:
        after = MemberChange(1, leaves=leaves, card=card("north", *labels)).apply(before)
    except InvalidMessage:
        return
    others = [entry.public_key for entry in before.replicas if entry.member not in ("north", leaves)]
    assert sorted(after.replica_keys) == sorted([*others, *[key_of(label).public.raw for label in labels]])
    assert [entry.id for entry in after.replicas] == list(range(after.parameters.n))
    staying = {(was, now) for now, was in enumerate(after.parameters.begins.previous) if was is not None}
    assert all(before.replica_keys[was] == after.replica_keys[now] for was, now in staying)
    assert all(was == now for was, now in staying if was < after.parameters.n)
    old = Quorums.of(before.parameters.n)
    assert len(staying) >= Quorums.of(after.parameters.n).quorum
    assert len(staying) + old.quorum - old.n > old.f  # a correct replica signed the last checkpoint, and stays


# --- who may stay and leave


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda: MemberChange(3, leaves="centre"), "centre is no member"),
        (lambda: MemberChange(0), "threshold is from 1"),
        (lambda: MemberChange(5), "threshold is from 1"),
        (lambda: MemberChange(4, leaves="west"), "threshold is from 1 to the number of members, 3"),
        (lambda: MemberChange(3, view=4), "replica 4 cannot lead"),
        (lambda: MemberChange(3, view=-1), "replica -1 cannot lead"),
        (lambda: MemberChange(3, view=1, card=card("south", "new")), "replica 1 cannot lead"),
        (lambda: MemberChange(3, card=card("centre", "a", "b", "c")), "4 replicas stay, which are no quorum of 7"),
        (lambda: MemberChange(3, leaves="west", card=card("east")), "2 of 4 replicas leave"),
        (lambda: MemberChange(3, card=card("centre", administrator="north")), "a key is there twice"),
        (lambda: MemberChange(3, card=card("centre", "centre")), "a key is there twice"),
        (lambda: MemberChange(3, card=card("centre", "new", "new")), "a key is there twice"),
    ],
)
def test_a_change_that_leaves_no_working_cluster_is_refused(four, change, reason):
    with pytest.raises(InvalidMessage, match=reason):
        change().apply(four)


def test_the_last_member_cannot_leave():
    with pytest.raises(InvalidMessage):
        MemberChange(1, leaves="north").apply(founded("north"))


# --- proofs of possession


@pytest.mark.parametrize(
    "replicas",
    [
        lambda: [offer("south", "new")._replace(proof=b"")],
        lambda: [offer("north", "new")],
        lambda: [offer("south", "new")._replace(proof=offer("south", "r1").proof)],
        lambda: [offer("south", "r0")],
        lambda: [offer("south", "r1")] * 2,
    ],
    ids=["no proof", "for another member", "by the old key", "another member's replica", "twice"],
)
def test_a_new_replica_key_requires_proof_of_possession_by_its_member(four, replicas):
    with pytest.raises(InvalidMessage, match="nothing proves that south holds"):
        MemberChange(3, card=card("south", *replicas())).apply(four)


def test_a_card_must_be_signed_by_its_new_administrator_key():
    with pytest.raises(ValueError, match="did not sign"):
        Card.signed(card("south", administrator="south 2").member, (), key_of("south"), made_ns=1)


def test_a_card_that_the_proposer_changed_is_refused():
    changed = replace(card("south", "r1"), replicas=(offer("south", "r1", "the-proposers-host"),))
    with pytest.raises(InvalidMessage, match="did not sign"):
        MemberChange.decode(MemberChange(3, card=changed).encode())


def test_a_joining_member_cannot_reuse_the_ca_of_a_leaving_member(four):
    """Sessions end with their CA's key, so the sessions of west would go on, with west's grants."""
    renamed = read_authority(_self_signed(authority("west")._key, "centre").public_bytes(Encoding.DER))
    key = key_of("centre")
    heir = Card.signed(Member("centre", key.public.raw, (renamed,)), [offer("centre", "new")], key, made_ns=1)
    with pytest.raises(InvalidMessage, match="is the CA of west"):
        MemberChange(3, leaves="west", card=heir).apply(four)


def test_proxy_addresses_do_not_affect_the_validation_of_a_change(four):
    proxy = Address("proxy", 1)
    behind = replace(
        four, replicas=tuple([structs.replace(entry, peer=proxy, client=proxy) for entry in four.replicas])
    )
    change = MemberChange(3, card=card("centre", CardReplica.new(key_of("new"), "centre", proxy, proxy, proxy)))
    assert change.apply(behind).replica_keys == change.apply(four).replica_keys


# --- the encoding and the threshold's signatures


@pytest.mark.parametrize(
    "command",
    [b"", b"\x94\xcc\x03" + MemberChange(3).encode()[2:], pack((True, 0, "", b"")), pack((3, 0, "No name\n", b""))],
    ids=["empty", "a longer form", "no number", "no name"],
)
def test_a_malformed_or_non_canonical_member_change_is_rejected(command):
    with pytest.raises(InvalidMessage, match=r"^this is no change of the members$"):
        MemberChange.decode(command)


def test_a_threshold_of_signatures_proves_a_member_change(four):
    change = MemberChange(2, 1, "west", card("centre", "new"))
    assert approved_change(approved(change.encode(), four.domain, *FOUR[1:]).signed_record(), four) == change


@pytest.mark.parametrize("third", ["north", "centre", "east"], ids=["twice", "a stranger", "by another's key"])
def test_duplicate_or_foreign_signatures_do_not_count_towards_the_threshold(four, third):
    proposal = approved(MemberChange(1).encode(), four.domain, "north", "south")
    approvals = [
        *proposal.approvals.items(),
        (third, approval("centre" if third == "centre" else "north", proposal, four.domain)),
    ]
    with pytest.raises(InvalidMessage, match="2 members approved the change, expected at least 3"):
        approved_change(pack(("north", 1, 2, int(proposal.kind), proposal.command, b"", b"", approvals)), four)


@pytest.mark.parametrize("domain", [Domain("other", 0), Domain("trade", 1)], ids=["cluster", "epoch"])
def test_signatures_from_another_cluster_or_epoch_do_not_prove_a_change(four, domain):
    with pytest.raises(InvalidMessage, match="0 members approved"):
        approved_change(approved(MemberChange(3).encode(), domain, *FOUR).signed_record(), four)


def test_signatures_on_another_command_or_kind_do_not_prove_a_change(four):
    with pytest.raises(InvalidMessage, match="0 members approved"):
        approved_change(
            replace(
                approved(MemberChange(3).encode(), four.domain, *FOUR), command=MemberChange(1).encode()
            ).signed_record(),
            four,
        )
    with pytest.raises(InvalidMessage, match="no change"):
        approved_change(
            approved(MemberChange(3).encode(), four.domain, *FOUR, kind=CommandKind.POLICY).signed_record(), four
        )
