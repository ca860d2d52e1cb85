"""`bft evidence verify` and `bft ca` work offline, from files alone."""

import json
from pathlib import Path

import pytest

from bft.common.codec.signer import KeySigner
from bft.common.config import load_cluster
from bft.common.proofs.envelope import Provenance
from bft.errors import ExitCode
from bft.ops.evidence_file import EvidenceFile
from bft.protocol.messages import Authenticated, Evidence, PrePrepare
from bft_crypto.certificates import Certificate, Role
from bft_crypto.keys import PrivateKey


def header(cluster: Path, digest: bytes, *, signer: int = 0, seq: int = 7) -> Authenticated[PrePrepare]:
    key = PrivateKey.load(cluster / f"replica-{signer}" / "replica.key")
    return KeySigner(key, load_cluster(cluster).domain).sign(PrePrepare(view=0, seq=seq, digest=digest, replica=0))


def write(cluster: Path, first: Authenticated[PrePrepare], second: Authenticated[PrePrepare]) -> Path:
    EvidenceFile.of(Provenance(load_cluster(cluster).cluster, 0), Evidence(first, second)).save(cluster / "proof")
    return cluster / "proof"


def test_a_proof_is_verified_with_the_public_keys_alone(bft, cluster, tmp_path):
    proof = write(cluster, header(cluster, b"a" * 32), header(cluster, b"b" * 32))
    public = tmp_path / "cluster.toml"
    public.write_bytes((cluster / "cluster.toml").read_bytes())
    result = bft("evidence", "verify", proof, "--cluster", public)
    assert result.code == ExitCode.OK
    assert "valid: replica 0" in result.out
    assert (b"a" * 32).hex() in result.out
    assert (b"b" * 32).hex() in result.out


def test_evidence_verify_supports_json_output(bft, cluster):
    proof = write(cluster, header(cluster, b"a" * 32), header(cluster, b"b" * 32))
    found = json.loads(bft("evidence", "verify", proof, "--cluster", cluster, "--json").out)
    assert (found["valid"], found["accused"], found["view"], found["seq"]) == (True, 0, 0, 7)


def refused(bft, cluster: Path, proof: Path) -> str:
    result = bft("evidence", "verify", proof, "--cluster", cluster)
    assert result.code == ExitCode.VERIFICATION
    assert result.err.startswith("error: ")
    assert result.err.count("\n") == 1
    return str(result.err)


def test_evidence_with_two_identical_statements_is_rejected(bft, cluster):
    same = header(cluster, b"a" * 32)
    assert "no conflict" in refused(bft, cluster, write(cluster, same, same))


def test_evidence_with_different_sequence_numbers_is_rejected(bft, cluster):
    proof = write(cluster, header(cluster, b"a" * 32), header(cluster, b"b" * 32, seq=8))
    assert "no conflict" in refused(bft, cluster, proof)


def test_evidence_with_a_forged_signature_is_rejected(bft, cluster):
    proof = write(cluster, header(cluster, b"a" * 32), header(cluster, b"b" * 32, signer=1))
    assert "did not sign" in refused(bft, cluster, proof)


@pytest.mark.parametrize("damage", [lambda f: f[:-1], lambda f: f + b"x", lambda _: b"", lambda _: b"\xff" * 40])
def test_a_damaged_evidence_file_is_rejected(bft, cluster, damage):
    proof = write(cluster, header(cluster, b"a" * 32), header(cluster, b"b" * 32))
    proof.write_bytes(damage(proof.read_bytes()))
    refused(bft, cluster, proof)


def test_a_missing_evidence_file_produces_a_one_line_error(bft, cluster, tmp_path):
    result = bft("evidence", "verify", tmp_path / "none", "--cluster", cluster)
    assert result.code == ExitCode.ENVIRONMENT
    assert result.err == f"error: {tmp_path / 'none'}: No such file or directory\n"


def test_listing_evidence_on_a_stopped_cluster_produces_a_one_line_error(bft, cluster):
    result = bft("evidence", "list", cluster)
    assert result.code == ExitCode.UNAVAILABLE
    assert result.err.count("\n") == 1


# --- certificates


def test_ca_issue_creates_a_client_certificate_and_a_matching_key(bft, cluster):
    assert bft("ca", "issue", cluster, "alice").code == ExitCode.OK
    certificate = Certificate.from_pem((cluster / "clients" / "alice" / "client.crt").read_bytes())
    assert certificate.subject_identity.role is Role.CLIENT
    assert certificate.subject_identity.name == "alice"
    assert PrivateKey.load(cluster / "clients" / "alice" / "client.key").public == certificate.public_key


def test_the_admin_flag_issues_an_administrator_certificate(bft, cluster):
    bft("ca", "issue", cluster, "ops", "--admin", "--days", "2")
    certificate = Certificate.from_pem((cluster / "clients" / "ops" / "client.crt").read_bytes())
    assert certificate.subject_identity.role is Role.ADMIN


def test_an_identity_is_never_overwritten(bft, cluster):
    key = (cluster / "clients" / "default" / "client.key").read_bytes()
    result = bft("ca", "issue", cluster, "default")
    assert result.code == ExitCode.ENVIRONMENT
    assert (cluster / "clients" / "default" / "client.key").read_bytes() == key


@pytest.mark.parametrize("name", ["", "..", "a/b", "a b", "x" * 65])
def test_an_invalid_client_name_is_rejected(bft, cluster, name):
    assert bft("ca", "issue", cluster, name).code == ExitCode.USAGE


def test_without_the_ca_key_nothing_is_issued(bft, cluster):
    (cluster / "ca" / "ca.key").unlink()
    result = bft("ca", "issue", cluster, "alice")
    assert result.code == ExitCode.ENVIRONMENT
    assert "ca.key: no such file" in result.err
    assert not (cluster / "clients" / "alice").exists()


def test_ca_show_lists_the_public_key_of_a_client(bft, cluster):
    key = PrivateKey.load(cluster / "clients" / "default" / "client.key").public.raw.hex()
    found = json.loads(bft("ca", "show", cluster, "--json").out)
    assert [c["identity"] for c in found if c["public_key"] == key] == ["client default"]
    assert key[:12] in bft("ca", "show", cluster).out


def test_the_certificates_are_listed(bft, cluster):
    found = json.loads(bft("ca", "show", cluster, "--json").out)
    names = sorted(certificate["identity"] for certificate in found)
    assert names == ["CA of owner", "admin admin", "client default", *(f"replica {i}" for i in range(4))]
