"""A state proof is verified with only the cluster's public keys, and only if it is complete and unaltered."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft.common.proofs.envelope import Provenance, begins_like
from bft.common.proofs.receipt import Receipt
from bft.common.proofs.state_proof import ProvenState, StateProof
from bft.errors import VerificationFailed
from bft.protocol.parameters import Parameters
from bft.state.tree_keys import application_key
from tests.helpers.execution.restored import snapshot_of
from tests.unit.client.world import cluster_of
from tests.unit.common.proofs.state_proofs import CLOCK, CLUSTER, CONTENT, PROOF, STATE, TIME_NS, certificate, proof_of

REFERRING = StateProof.of(CLUSTER, certificate(0, 1, 2), STATE, b"k7", lambda *_: b"k30")


@pytest.mark.parametrize(
    ("key", "value"), [(b"k7", b"value 7"), (b"k39", b"value 39"), (b"nothing", None), (b"", None)]
)
def test_both_presence_and_absence_of_a_key_can_be_proven(key, value):
    proven = StateProof.decode(proof_of(key, 3, 0, 2).encode()).verify(CLUSTER)
    assert proven == ProvenState(
        cluster="test",
        fingerprint="",
        epoch=0,
        key=key,
        value=value,
        seq=128,
        time_ns=TIME_NS,
        signers=(0, 2, 3),
        members=("owner",) * 3,
        retired=(),
    )


def test_a_saved_proof_is_small_and_distinguishable_from_a_receipt(tmp_path):
    path = tmp_path / "k7.proof"
    PROOF.save(path)
    assert path.stat().st_size < 4000
    assert begins_like(path, StateProof)
    assert StateProof.load(path) == PROOF
    with pytest.raises(VerificationFailed):
        Receipt.load(path)


@given(data=st.data())
def test_a_proof_with_one_byte_changed_is_refused(data):
    encoded = bytearray(data.draw(st.sampled_from([PROOF, REFERRING])).encode())
    encoded[data.draw(st.integers(0, len(encoded) - 1))] ^= data.draw(st.integers(1, 255))
    with pytest.raises(VerificationFailed):
        StateProof.decode(bytes(encoded)).verify(CLUSTER)


@given(cut=st.integers(0, len(PROOF.encode()) - 1))
def test_a_truncated_proof_is_rejected(cut):
    with pytest.raises(VerificationFailed):
        StateProof.decode(PROOF.encode()[:cut])


@pytest.mark.parametrize("signers", [(), (0,), (0, 1)])
def test_a_checkpoint_with_fewer_signers_than_a_quorum_proves_nothing(signers):
    checkpoints = tuple((each.payload, each.signature) for each in certificate(*signers).checkpoints)
    with pytest.raises(VerificationFailed, match="between 3 and 4"):
        replace(PROOF, checkpoints=checkpoints).verify(CLUSTER)


def test_a_replica_does_not_count_twice():
    first, second, _ = PROOF.checkpoints
    with pytest.raises(VerificationFailed, match="distinct"):
        replace(PROOF, checkpoints=(first, second, second)).verify(CLUSTER)


def test_checkpoints_for_different_states_do_not_form_a_certificate():
    other = certificate(2, state=snapshot_of({})).checkpoints[0]
    mixed = (*PROOF.checkpoints[:2], (other.payload, other.signature))
    with pytest.raises(VerificationFailed, match="different checkpoints"):
        replace(PROOF, checkpoints=mixed).verify(CLUSTER)


def test_a_forged_signature_is_refused():
    (payload, signature), *rest = PROOF.checkpoints
    forged = ((payload, bytes([signature[0] ^ 1]) + signature[1:]), *rest)
    with pytest.raises(VerificationFailed, match="replica 0 did not sign"):
        replace(PROOF, checkpoints=forged).verify(CLUSTER)


@pytest.mark.parametrize("wrong", [cluster_of(Parameters(n=4), "other"), cluster_of(Parameters(n=4), epoch=1)])
def test_a_proof_from_another_cluster_or_epoch_is_rejected(wrong):
    with pytest.raises(VerificationFailed, match="but the known cluster is"):
        PROOF.verify(wrong)
    with pytest.raises(VerificationFailed, match="did not sign"):  # even if the proof is relabelled
        replace(PROOF, provenance=Provenance(wrong.cluster, wrong.epoch)).verify(wrong)


def test_a_proof_for_one_key_is_invalid_for_another_key():
    for key in (b"k8", b"nothing"):
        with pytest.raises(VerificationFailed, match="do not lead"):
            replace(PROOF, key=key).verify(CLUSTER)


def test_omitting_nodes_does_not_prove_that_a_key_is_absent():
    for kept in range(len(PROOF.nodes)):
        with pytest.raises(VerificationFailed, match="do not lead"):
            replace(PROOF, nodes=PROOF.nodes[:kept]).verify(CLUSTER)


def test_the_timestamp_must_come_from_the_certified_state():
    """Otherwise a replica could pass off an old value as today's."""
    later = snapshot_of(CONTENT | {CLOCK: (2 * TIME_NS).to_bytes(8, "big")})
    with pytest.raises(VerificationFailed, match="do not lead"):
        replace(PROOF, clock=later.prove(CLOCK)).verify(CLUSTER)


# --- a value that refers to another record


def test_a_proof_shows_the_record_that_the_value_refers_to():
    proven = StateProof.decode(REFERRING.encode()).verify(CLUSTER)
    assert (proven.value, proven.referred) == (b"value 7", (b"k30", b"value 30"))


def test_the_referenced_record_must_come_from_the_certified_state():
    other = snapshot_of(CONTENT | {application_key(b"k30"): b"forged"})
    for nodes in (other.prove(application_key(b"k30")), ()):
        with pytest.raises(VerificationFailed, match="do not lead"):
            replace(REFERRING, referred_nodes=nodes).verify(CLUSTER)


def test_the_referenced_record_must_exist():
    with pytest.raises(VerificationFailed, match="does not contain the referred record"):
        StateProof.of(CLUSTER, certificate(0, 1, 2), STATE, b"k7", lambda *_: b"nothing").verify(CLUSTER)
