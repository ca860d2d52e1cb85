"""A client, a new replica or a returning replica finds the current replicas and cannot be misled."""

from dataclasses import replace

import pytest
from msgspec import structs

from bft.common.config.cards import CardReplica
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.epochs import Epochs
from bft.errors import InvalidMessage, VerificationFailed
from bft.governance.pending_commands import CommandKind, PendingCommand
from tests.helpers.proofs.epochs import FOUR, SEQUENCE, ClusterWithKeys


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    return ClusterWithKeys(tmp_path_factory.mktemp("cluster"), members=FOUR, threshold=3)


@pytest.fixture
def change(world):
    """West replaces its replica."""
    return MemberChange(3, card=world.card(world.config.members[3], world.newcomer("west")))


def follow(world: ClusterWithKeys, proposal: PendingCommand, **options: int) -> Epochs:
    return Epochs((world.config,)).extended((world.proof(world.config, proposal.signed_record(), **options),))


def test_following_the_epoch_change_proofs_yields_the_current_replicas(world, tmp_path):
    """Four replicas become seven and four again, and one replica moves to another machine."""
    epochs, west = Epochs((world.config,)), world.config.members[3]
    offers = [CardReplica.of(world.config.replicas[3]), *[world.newcomer("west") for _ in range(3)]]
    for count in (2, 3, 4, 3, 2, 1):
        epochs = world.after(epochs, MemberChange(3, card=world.card(west, *offers[:count])))
    epochs = world.after(epochs, MemberChange(3, 1, card=world.card(world.config.members[2], world.newcomer("south"))))
    assert [len(config.replicas) for config in epochs.configs] == [4, 5, 6, 7, 6, 5, 4, 4]
    assert epochs.current.replicas[2].peer.host == "10.0.0.9"
    assert epochs.current.parameters.begins.view == 1

    found = Epochs((world.config,)).follow(epochs.since(0))
    assert found.current == epochs.current
    assert Epochs(epochs.configs[:6], epochs.proofs[:5]).follow(epochs.since(5)).current == epochs.current
    epochs.save(tmp_path / "known")
    assert Epochs.load(world.config, tmp_path / "known") == epochs


def test_an_epoch_change_proof_requires_a_quorum_of_replica_signatures(world, change):
    with pytest.raises(VerificationFailed, match="expected between 3"):
        follow(world, world.proposal(world.config, change, world.config.members), signers=2)


def test_an_epoch_change_proof_requires_the_threshold_of_member_approvals(world, change):
    """An attacker with the old keys of replicas that were replaced long ago cannot forge a next epoch."""
    with pytest.raises(VerificationFailed, match="2 members approved the change, expected at least 3"):
        follow(world, world.proposal(world.config, change, world.config.members[:2]), signers=4)


def test_lowering_the_threshold_requires_the_old_number_of_approvals(world):
    with pytest.raises(VerificationFailed, match="1 members approved the change, expected at least 3"):
        follow(world, world.proposal(world.config, MemberChange(1), world.config.members[:1]))


def test_a_member_cannot_approve_twice_or_on_behalf_of_another(world, change):
    proposal = world.proposal(world.config, change, world.config.members[:2])
    proposal.approvals |= dict.fromkeys(("south", "nobody", "East"), proposal.approvals["east"])
    with pytest.raises(VerificationFailed, match="2 members approved"):
        follow(world, proposal)


def test_an_approval_is_bound_to_its_cluster_epoch_change_and_purpose(world, change):
    config = world.config
    assert follow(world, world.proposal(config, change)).current.epoch == 1
    of_policy = world.proposal(config, change, kind=CommandKind.POLICY)
    for forged in (
        world.proposal(replace(config, cluster="other"), change),
        world.proposal(replace(config, epoch=1), change),
        replace(world.proposal(config, change), command=MemberChange(4).encode()),
        of_policy,
        replace(of_policy, kind=CommandKind.MEMBERS),
    ):
        with pytest.raises(VerificationFailed):
            follow(world, forged)
    with pytest.raises(VerificationFailed):
        Epochs((config,)).extended((world.proof(config, b""),))


def test_an_administrator_key_is_valid_only_in_epochs_that_list_it(world):
    east, north, south, _ = world.config.members
    rotated = structs.replace(south, administrator=world.new_key().public.raw)
    change = MemberChange(3, card=world.card(rotated, CardReplica.of(world.config.replicas[2])))
    with pytest.raises(VerificationFailed, match="2 members approved"):
        follow(world, world.proposal(world.config, change, (east, north, rotated)))
    epochs = world.after(Epochs((world.config,)), change)
    late = world.proposal(epochs.current, MemberChange(4), (east, north, south))
    with pytest.raises(VerificationFailed, match="2 members approved"):
        epochs.extended((world.proof(epochs.current, late.signed_record()),))
    assert world.after(epochs, MemberChange(4)).current.threshold == 4


def test_an_epoch_change_proof_must_use_the_final_checkpoint(world, change):
    """An earlier or later checkpoint also contains the approved change, but not the epoch's final state."""
    with pytest.raises(VerificationFailed, match="does not end at checkpoint 128"):
        follow(world, world.proposal(world.config, change), ends_at=2 * SEQUENCE)


def test_malformed_epoch_change_proofs_are_rejected(world):
    for garbage in (b"", b"\x90", b"\x91\xc4\x01x", bytes(1000)):
        with pytest.raises(InvalidMessage):
            Epochs((world.config,)).follow(garbage)
