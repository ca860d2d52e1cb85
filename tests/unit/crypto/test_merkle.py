"""The Merkle tree against a transcription of RFC 9162 §2.1, and its proofs against tampering."""

from hashlib import sha256

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bft_crypto import merkle
from bft_crypto.merkle import all_proofs, root, verify_inclusion

SIZES = range(1, 34)


def leaves_of(count: int) -> list[bytes]:
    return [b"leaf %d" % i for i in range(count)]


def rfc_root(leaves: list[bytes]) -> bytes:
    """MTH of RFC 9162 §2.1.1, computed top-down as in the RFC."""
    if len(leaves) == 0:
        return sha256().digest()
    if len(leaves) == 1:
        return sha256(b"\x00" + leaves[0]).digest()
    split = rfc_split(len(leaves))
    return sha256(b"\x01" + rfc_root(leaves[:split]) + rfc_root(leaves[split:])).digest()


def rfc_path(leaves: list[bytes], index: int) -> bytes:
    """PATH of RFC 9162 §2.1.3.1."""
    if len(leaves) == 1:
        return b""
    split = rfc_split(len(leaves))
    if index < split:
        return rfc_path(leaves[:split], index) + rfc_root(leaves[split:])
    return rfc_path(leaves[split:], index - split) + rfc_root(leaves[:split])


def rfc_split(count: int) -> int:
    return 1 << ((count - 1).bit_length() - 1)


@pytest.mark.parametrize("count", [0, *SIZES])
def test_the_root_matches_the_rfc_9162_definition(count):
    assert root(leaves_of(count)) == rfc_root(leaves_of(count))


def test_the_root_matches_the_certificate_transparency_test_vector():
    """The eight leaves that the CT implementations test with."""
    leaves = ["", "00", "10", "2021", "3031", "40414243", "5051525354555657", "606162636465666768696a6b6c6d6e6f"]
    assert (
        root([bytes.fromhex(leaf) for leaf in leaves]).hex()
        == "5dc9da79a70659a9ad559cb701ded9a2ab9d823aad2f4960cfe370eff4604328"
    )


@pytest.mark.parametrize("count", SIZES)
def test_every_inclusion_proof_matches_the_rfc_and_verifies(count):
    leaves = leaves_of(count)
    top, proofs = all_proofs(leaves)
    assert top == root(leaves)
    for index, (leaf, proof) in enumerate(zip(leaves, proofs, strict=True)):
        assert proof == rfc_path(leaves, index)
        assert verify_inclusion(top, leaf, index, count, proof)


def test_an_empty_tree_has_a_root_but_no_proofs():
    assert all_proofs([]) == (root([]), [])


@pytest.mark.parametrize("count", SIZES)
def test_a_proof_is_valid_only_at_its_own_index(count):
    leaves = leaves_of(count)
    top, proofs = all_proofs(leaves)
    for index, proof in enumerate(proofs):
        for other in range(-1, count + 2):
            assert verify_inclusion(top, leaves[index], other, count, proof) == (other == index)


@pytest.mark.parametrize("count", SIZES)
def test_a_proof_that_is_longer_shorter_or_changed_fails(count):
    leaves = leaves_of(count)
    top, proofs = all_proofs(leaves)
    for index, proof in enumerate(proofs):
        for wrong in (proof + bytes(32), bytes(32) + proof, proof + b"\0"):
            assert not verify_inclusion(top, leaves[index], index, count, wrong)
        for at in range(0, len(proof), 32):
            before, digest, after = proof[:at], proof[at : at + 32], proof[at + 32 :]
            for changed in (bytes(32), digest + b"\0", digest[:-1], b""):
                assert not verify_inclusion(top, leaves[index], index, count, before + changed + after)


@pytest.mark.parametrize("count", SIZES)
def test_a_proof_fails_for_the_wrong_leaf_or_root(count):
    leaves = leaves_of(count)
    top, proofs = all_proofs(leaves)
    for index, proof in enumerate(proofs):
        assert not verify_inclusion(top, b"other", index, count, proof)
        assert not verify_inclusion(bytes(32), leaves[index], index, count, proof)
        assert not verify_inclusion(top[:-1], leaves[index], index, count, proof)


def test_an_inner_node_cannot_be_passed_off_as_a_leaf():
    leaves = leaves_of(4)
    left = sha256(b"\x00" + leaves[0]).digest() + sha256(b"\x00" + leaves[1]).digest()
    assert not verify_inclusion(root(leaves), left, 0, 2, root(leaves[2:]))


@pytest.mark.parametrize(("index", "count"), [(0, 0), (0, -1), (-1, 1), (1, 1), (2**70, 2**70), (-(2**70), 2**70)])
def test_an_index_outside_the_tree_fails(index, count):
    assert not verify_inclusion(root([b"x"]), b"x", index, count, b"")


def test_an_enormous_leaf_count_fails_verification():
    assert not verify_inclusion(root([b"x"]), b"x", 0, 2**10_000, b"")


@given(st.lists(st.binary(max_size=5), min_size=1, max_size=70), st.data())
@settings(max_examples=60, deadline=None)
def test_every_leaf_of_a_random_tree_has_a_valid_proof(leaves, data):
    index = data.draw(st.integers(0, len(leaves) - 1))
    top, proofs = all_proofs(leaves)
    assert top == rfc_root(leaves)
    assert verify_inclusion(top, leaves[index], index, len(leaves), proofs[index])


# --- a tree that grows


def grown(leaves):
    """The edge of each size, and the `Subtree` of the leaves."""
    edges = [merkle.Edge()]
    for leaf in leaves:
        edges.append(edges[-1].extended(leaf))
    return edges, lambda start, end: edges[end - 1].subtree(start, leaves[end - 1])


def rfc_consistency(old, leaves, *, is_whole=True):
    """SUBPROOF of RFC 9162 §2.1.4.1."""
    if old == len(leaves):
        return b"" if is_whole else merkle.root(leaves)
    k = 1 << (len(leaves) - 1).bit_length() - 1
    if old <= k:
        return rfc_consistency(old, leaves[:k], is_whole=is_whole) + merkle.root(leaves[k:])
    return rfc_consistency(old - k, leaves[k:], is_whole=False) + merkle.root(leaves[:k])


GROWN = [bytes([number]) for number in range(40)]
EDGES, SUBTREE = grown(GROWN)


def test_an_incrementally_built_tree_has_the_same_roots_and_inclusion_proofs():
    for size, edge in enumerate(EDGES):
        proofs = [merkle.inclusion_proof(before, size, SUBTREE) for before in EDGES[:size]]
        assert (edge.root, proofs) == merkle.all_proofs(GROWN[:size])
        assert merkle.Edge.decode(edge.encode()) == edge


def test_consistency_proofs_match_the_rfc_and_verify():
    for size, edge in enumerate(EDGES):
        for old in EDGES[: size + 1]:
            proof = merkle.consistency_proof(old, size, SUBTREE)
            assert proof == (rfc_consistency(old.size, GROWN[:size]) if old.size else b"")
            assert merkle.verify_consistency(old.size, old.root, size, edge.root, proof)


def test_a_consistency_check_fails_for_an_altered_root_or_proof():
    for size, edge in enumerate(EDGES[:20]):
        for old in EDGES[1 : size + 1]:
            proof = merkle.consistency_proof(old, size, SUBTREE)
            changed = [proof[:at] + bytes(32) + proof[at + 32 :] for at in range(0, len(proof) + 1, 32)]
            for wrong in (*changed, proof + b"?", *[proof[:-32]] * bool(proof)):
                assert not merkle.verify_consistency(old.size, old.root, size, edge.root, wrong)
            assert not merkle.verify_consistency(old.size, bytes(32), size, edge.root, proof)
            assert not merkle.verify_consistency(old.size, old.root, size, bytes(32), proof)
            assert not merkle.verify_consistency(size + 1, old.root, size, edge.root, proof)
