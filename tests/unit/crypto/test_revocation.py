"""Revocation lists require the CA's signature, and every replica interprets them the same way."""

import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding
from hypothesis import given
from hypothesis import strategies as st

from bft_crypto.ca import CertificateAuthority, read_issued
from bft_crypto.certificates import InvalidCertificate
from bft_crypto.compaction import ListIsFull
from bft_crypto.keys import PrivateKey
from bft_crypto.revocation import ENTRIES_MAX, REVOCATIONS_BYTES_MAX, verify_revocations

MEMBER = "north"
NOW = datetime.now(UTC)


@pytest.fixture(scope="module")
def authority(tmp_path_factory) -> CertificateAuthority:
    return CertificateAuthority.create(tmp_path_factory.mktemp("ca"), MEMBER)


@pytest.fixture
def empty(tmp_path) -> CertificateAuthority:
    """A CA that has revoked nothing yet."""
    return CertificateAuthority.create(tmp_path / "ca", MEMBER)


def forge(authority: CertificateAuthority, *extensions: tuple[x509.ExtensionType, bool], issuer=None) -> bytes:
    """A list that the CA signed, with any content."""
    builder = (
        x509.CertificateRevocationListBuilder()
        .issuer_name(issuer or authority.certificate.subject)
        .last_update(NOW)
        .next_update(NOW + timedelta(days=1))
    )
    for extension, critical in extensions:
        builder = builder.add_extension(extension, critical=critical)
    key = Ed25519PrivateKey.from_private_bytes(PrivateKey.load(authority._directory / "ca.key")._seed)
    builder = builder.add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), False)
    return builder.sign(key, None).public_bytes(Encoding.DER)


def test_revoked_serial_numbers_appear_in_the_signed_list(empty):
    signed = empty.revoke([1, 2**158 + 1])
    assert verify_revocations(signed.der, empty.public).serials == {1, 2**158 + 1}


def test_each_new_list_keeps_earlier_entries_and_has_a_higher_number(empty):
    first, second = empty.revoke([1]), empty.revoke([2])
    assert (first.number, second.number, second.serials) == (1, 2, {1, 2})


def test_repeating_a_revocation_does_not_create_a_new_list(empty):
    signed = empty.revoke([1, 2])
    assert empty.revoke([2]).der == signed.der
    loaded = CertificateAuthority.load(empty._directory)
    assert loaded.revoke([1]).der == signed.der


def test_a_stale_ca_directory_merges_in_the_list_held_by_the_cluster(empty):
    empty.revoke([1])
    held = empty.revoke([2])
    (empty._directory / "revoked.crl").unlink()
    empty.revoke([3])
    merged = empty.revoke([], besides=held)
    assert (merged.number, merged.serials) == (3, {1, 2, 3})


@pytest.mark.parametrize("before", [[], [1], [1, 2]])
def test_a_ca_with_nothing_to_add_adopts_the_cluster_list_unchanged(empty, before):
    """Otherwise two copies would keep signing new lists, and `bft doctor` would report each as out of date."""
    empty.revoke([1])
    held = empty.revoke([2])
    (empty._directory / "revoked.crl").unlink()
    for serial in before:
        empty.revoke([serial])
    assert empty.revoke([], besides=held).der == held.der
    assert empty.revocations.der == held.der


def test_concurrent_revocations_do_not_overwrite_each_other(empty):
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda serial: empty.revoke([serial]), range(1, 33)))
    assert empty.revocations.serials == set(range(1, 33))


def test_the_ca_refuses_to_sign_an_oversized_list(empty):
    signed = empty.revoke([1])
    with pytest.raises(ListIsFull):
        empty.revoke(range(2**150, 2**150 + 4000))
    assert empty.revocations == signed


def test_a_list_with_the_maximum_entry_count_fits_the_size_limit(tmp_path):
    longest = CertificateAuthority.create(tmp_path, "m" * 32)
    assert len(longest.revoke(range(2**158, 2**158 + ENTRIES_MAX)).serials) == ENTRIES_MAX


def test_a_list_from_another_ca_with_the_same_name_is_rejected(authority, empty):
    with pytest.raises(InvalidCertificate, match="not issued by this CA"):
        verify_revocations(empty.revoke([1]).der, authority.public)


def test_a_list_with_the_wrong_issuer_name_is_rejected(authority):
    other = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "other")])
    with pytest.raises(InvalidCertificate, match="exact shape"):
        verify_revocations(forge(authority, (x509.CRLNumber(1), False), issuer=other), authority.public)


@pytest.mark.parametrize(
    "extensions",
    [(), ((x509.CRLNumber(0), False),), ((x509.CRLNumber(2), False), (x509.DeltaCRLIndicator(1), True))],
    ids=["no number", "number 0", "a delta"],
)
def test_a_signed_list_with_missing_or_unexpected_extensions_is_rejected(authority, extensions):
    with pytest.raises(InvalidCertificate, match="exact shape"):
        verify_revocations(forge(authority, *extensions), authority.public)


def test_an_oversized_list_is_rejected_before_parsing(authority):
    with pytest.raises(InvalidCertificate, match="larger than"):
        verify_revocations(bytes(REVOCATIONS_BYTES_MAX + 1), authority.public)


def test_the_date_of_a_list_does_not_affect_its_validity(authority, monkeypatch):
    """The number says which list is newer: replicas with different clocks must reach the same verdict."""
    monkeypatch.setattr("tests.unit.crypto.test_revocation.NOW", datetime(1999, 1, 1, tzinfo=UTC))
    assert verify_revocations(forge(authority, (x509.CRLNumber(7), False)), authority.public).number == 7


@given(st.data())
def test_changing_any_byte_invalidates_a_revocation_list(authority, data):
    """The signature does not cover the outer encoding, but a list must still have only one valid encoding."""
    signed = forge(authority, (x509.CRLNumber(1), False))
    at = data.draw(st.integers(0, len(signed) - 1))
    changed = bytearray(signed)
    changed[at] ^= data.draw(st.integers(1, 255))
    with pytest.raises(InvalidCertificate):
        verify_revocations(bytes(changed), authority.public)


@given(st.binary(max_size=300))
def test_random_bytes_are_rejected_as_an_invalid_revocation_list(authority, noise):
    with pytest.raises(InvalidCertificate):
        verify_revocations(noise, authority.public)


def test_the_ca_keeps_every_certificate_that_it_issued(empty):
    key = PrivateKey.generate().public
    issued = {empty.issue_client("alice", key), empty.issue_client("alice", key), empty.issue_replica(key)}
    assert {path.read_bytes() for path in (empty._directory / "issued").iterdir()} == issued


def test_a_crash_while_issuing_leaves_no_partial_certificate(empty):
    """An unreadable certificate would block every revocation."""
    code = (
        "import os, sys; from pathlib import Path; from bft_crypto.ca import CertificateAuthority; "
        "from bft_crypto.keys import PrivateKey; authority = CertificateAuthority.load(Path(sys.argv[1])); "
        "os.fchmod = lambda *_: os.kill(os.getpid(), 9); authority.issue_client('alice', PrivateKey.generate().public)"
    )
    killed = subprocess.run([sys.executable, "-c", code, empty._directory], check=False)
    assert killed.returncode == -signal.SIGKILL
    assert list(read_issued(empty._directory)) == []
