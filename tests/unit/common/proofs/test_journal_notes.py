"""A journal checkpoint requires signatures from f + 1 replicas of the epoch that its size falls in."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft.common.config import Address, ClusterConfig, ReplicaEntry
from bft.common.proofs.epochs import Epochs
from bft.common.proofs.journal import verify_checkpoint
from bft.errors import VerificationFailed
from bft.journal.notes import JournalCheckpoint, origin_of
from bft.protocol.parameters import Beginning, Parameters
from bft_crypto.keys import PrivateKey

KEYS = [PrivateKey(bytes([number]) * 32) for number in range(1, 9)]
NOWHERE = Address("localhost", 1)


def config(keys, begins):
    replicas = [ReplicaEntry(at, key.public.raw, NOWHERE, NOWHERE, NOWHERE, "m") for at, key in enumerate(keys)]
    return ClusterConfig("c", begins.epoch, "", (), tuple(replicas), Parameters(n=4, begins=begins))


EPOCHS = Epochs((config(KEYS[:4], Beginning()), config(KEYS[4:], Beginning(256, epoch=1))))


def note(size, *signers, cluster="c"):
    claim = JournalCheckpoint(origin_of(cluster), size, bytes(32))
    return claim.note([(KEYS[each].public.raw, KEYS[each].sign(claim.text)) for each in signers])


@pytest.mark.parametrize(("size", "signers", "epoch"), [(128, (0, 3), 0), (256, (0, 1), 0), (256, (4, 5), 1)])
def test_two_of_four_replica_signatures_prove_a_journal_checkpoint(size, signers, epoch):
    proven = verify_checkpoint(note(size, *signers), EPOCHS)
    assert (proven.size, proven.config.epoch, proven.note) == (size, epoch, note(size, *signers))


@pytest.mark.parametrize(("size", "signers"), [(128, (0,)), (128, (0, 0)), (128, (4, 5)), (384, (0, 1)), (256, (0, 4))])
def test_signatures_must_come_from_distinct_replicas_of_the_right_epoch(size, signers):
    with pytest.raises(VerificationFailed, match="expected at least 2"):
        verify_checkpoint(note(size, *signers), EPOCHS)


def test_one_forged_signature_invalidates_the_journal_checkpoint():
    forged = note(256, 2).rpartition(b"\n\n")[2]
    with pytest.raises(VerificationFailed, match="replica 2 did not sign"):
        verify_checkpoint(note(128, 0, 1) + forged, EPOCHS)


def test_a_witness_signature_is_ignored():
    assert verify_checkpoint(note(128, 0, 1) + "— witness AAAAAAAA\n".encode(), EPOCHS).note == note(128, 0, 1)


def test_a_checkpoint_is_invalid_for_another_cluster_with_the_same_keys():
    with pytest.raises(VerificationFailed, match="not to bft/d"):
        verify_checkpoint(note(128, 0, 1), Epochs((replace(EPOCHS.configs[0], cluster="d"),)))


@given(st.data())
def test_a_modified_checkpoint_note_is_rejected_or_verifies_as_the_original(data):
    sound = note(128, 0, 1)
    at = data.draw(st.integers(0, len(sound)))
    changed = sound[:at] + data.draw(st.binary(max_size=3)) + sound[at + data.draw(st.integers(0, 3)) :]
    try:
        proven = verify_checkpoint(changed, EPOCHS)
    except VerificationFailed:
        return
    assert proven.note == sound
