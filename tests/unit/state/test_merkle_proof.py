"""Proofs of values and of absence, and forgeries that are made of genuine parts."""

from itertools import product

import pytest

from bft.state.merkle_proof import verify_proof
from bft.state.nodes import record_outline
from tests.unit.state.trees import changed, content_of, height_of, key, snapshot_of

CONTENT = content_of(40)
SNAPSHOT = snapshot_of(CONTENT)
PATHS = {each: SNAPSHOT.prove(each)[:-1] for each in CONTENT}
CASES = {"short value": key(2), "long value": key(10), "before all": b"", "after all": b"z", "between": key(31)}


def is_refused(sought: bytes, proof: tuple[bytes, ...], root: bytes = SNAPSHOT.root) -> bool:
    try:
        verify_proof(root, sought, proof)
    except ValueError:
        return True
    return False


def test_presence_or_absence_is_provable_for_every_key():
    assert height_of(SNAPSHOT) >= 2
    for each in (b"", *map(key, range(80)), b"z"):
        assert verify_proof(SNAPSHOT.root, each, SNAPSHOT.prove(each)) == CONTENT.get(each)


@pytest.mark.parametrize("gone", [range(30), range(14, 50), range(50, 80), range(1, 80), range(80)], ids=str)
def test_absence_is_provable_where_leaves_and_subtrees_were_deleted(gone):
    snapshot = changed(snapshot_of(CONTENT), dict.fromkeys(map(key, gone)))
    for number in gone:
        assert verify_proof(snapshot.root, key(number), snapshot.prove(key(number))) is None


def test_a_proof_distinguishes_an_empty_value_from_a_missing_key():
    snapshot = snapshot_of({b"k": b""})
    assert verify_proof(snapshot.root, b"k", snapshot.prove(b"k")) == b""


@pytest.mark.parametrize("case", CASES)
def test_a_proof_does_not_reveal_other_values(case):
    shown = b"".join(SNAPSHOT.prove(CASES[case]))
    assert shown.count(b"value-") == (CASES[case] in CONTENT)


def test_a_proof_reveals_only_the_requested_key_or_its_two_neighbours():
    for sought, keys in ((key(30), [key(30)]), (key(31), [key(30), key(32)])):
        shown = b"".join(SNAPSHOT.prove(sought))
        assert [each for each in CONTENT if each in shown] == keys


# --- forgeries


@pytest.mark.parametrize("claimed", [b"", b"value-2;", b"value-1;x"])
def test_a_proof_with_a_forged_value_is_rejected(claimed):
    assert is_refused(key(2), (*PATHS[key(2)], claimed))
    assert is_refused(key(2), (*PATHS[key(2)][:-1], record_outline(key(2), claimed), claimed))


def test_a_proof_is_invalid_for_any_other_existing_key():
    for number in range(80):
        proof = SNAPSHOT.prove(key(number))
        assert all(is_refused(each, proof) for each in CONTENT if each != key(number))


def test_an_absence_proof_requires_two_adjacent_paths_in_order():
    """Any other pair would hide the keys between the two paths."""
    for left, right in product(range(0, 80, 2), repeat=2):
        proof = PATHS[key(left)] + PATHS[key(right)]
        assert is_refused(key(min(left, right) + 1), proof) == (right != left + 2)


def test_an_absence_proof_is_invalid_for_keys_outside_its_gap():
    proof = SNAPSHOT.prove(key(31))
    assert all(is_refused(key(number), proof) for number in (29, 30, 32, 33))


def test_a_single_path_proves_absence_only_at_the_edges_of_the_tree():
    for number in range(0, 80, 2):
        path = PATHS[key(number)]
        assert is_refused(b"", path) == (number != 0)
        assert is_refused(b"z", path) == (number != 78)
        assert is_refused(key(number), path)


@pytest.mark.parametrize("case", CASES)
def test_a_shortened_or_extended_proof_is_refused(case):
    sought = CASES[case]
    proof = SNAPSHOT.prove(sought)
    for at in range(len(proof)):
        assert is_refused(sought, proof[:at])
        assert is_refused(sought, proof[:at] + proof[at + 1 :])
        assert is_refused(sought, proof[: at + 1] + proof[at:])
    assert is_refused(sought, (*proof, b""))
    assert is_refused(sought, proof + PATHS[key(40)])


@pytest.mark.parametrize("case", ["short value", "between"])
def test_a_proof_with_any_byte_changed_is_refused(case):
    proof = SNAPSHOT.prove(CASES[case])
    for at, part in enumerate(proof):
        for byte in range(len(part)):
            flipped = part[:byte] + bytes([part[byte] ^ 1]) + part[byte + 1 :]
            assert is_refused(CASES[case], (*proof[:at], flipped, *proof[at + 1 :]))


@pytest.mark.parametrize("case", CASES)
def test_a_proof_against_another_root_is_refused(case):
    other = changed(snapshot_of(CONTENT), {key(60): b"changed"})
    assert is_refused(CASES[case], SNAPSHOT.prove(CASES[case]), other.root)


def test_a_forged_proof_of_an_empty_tree_is_rejected():
    empty, one = snapshot_of({}), snapshot_of({b"k": b"value"})
    assert is_refused(b"k", empty.prove(b"k"), one.root)
    assert is_refused(b"k", one.prove(b"k")[:1], one.root)
    assert is_refused(b"k", (), empty.root)
    assert is_refused(b"k", empty.prove(b"k") * 2, empty.root)
