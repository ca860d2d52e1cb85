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


def test_what_the_ca_revokes_is_on_its_list(empty):
    signed = empty.revoke([1, 2**158 + 1])
    assert verify_revocations(signed.der, empty.public).serials == {1, 2**158 + 1}


def test_each_new_list_has_all_that_the_one_before_had_and_a_higher_number(empty):
    first, second = empty.revoke([1]), empty.revoke([2])
    assert (first.number, second.number, second.serials) == (1, 2, {1, 2})


def test_revoking_again_what_is_revoked_signs_no_other_list(empty):
    signed = empty.revoke([1, 2])
    assert empty.revoke([2]).der == signed.der
    loaded = CertificateAuthority.load(empty._directory)
    assert loaded.revoke([1]).der == signed.der


def test_a_directory_that_is_an_old_copy_takes_over_what_the_cluster_holds(empty):
    empty.revoke([1])
    held = empty.revoke([2])
    (empty._directory / "revoked.crl").unlink()
    empty.revoke([3])
    merged = empty.revoke([], besides=held)
    assert (merged.number, merged.serials) == (3, {1, 2, 3})


@pytest.mark.parametrize("before", [[], [1], [1, 2]])
def test_a_copy_that_knows_no_more_than_the_cluster_takes_its_list_as_it_is(empty, before):
    """Otherwise two copies would keep signing new lists, and `bft doctor` would report each as out of date."""
    empty.revoke([1])
    held = empty.revoke([2])
    (empty._directory / "revoked.crl").unlink()
    for serial in before:
        empty.revoke([serial])
    assert empty.revoke([], besides=held).der == held.der
    assert empty.revocations.der == held.der


def test_those_who_revoke_at_the_same_time_undo_nothing(empty):
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda serial: empty.revoke([serial]), range(1, 33)))
    assert empty.revocations.serials == set(range(1, 33))


def test_more_than_replicas_take_is_not_signed(empty):
    signed = empty.revoke([1])
    with pytest.raises(ListIsFull):
        empty.revoke(range(2**150, 2**150 + 4000))
    assert empty.revocations == signed


def test_a_list_with_the_most_entries_fits_the_size_limit(tmp_path):
    longest = CertificateAuthority.create(tmp_path, "m" * 32)
    assert len(longest.revoke(range(2**158, 2**158 + ENTRIES_MAX)).serials) == ENTRIES_MAX


def test_the_list_of_another_ca_of_the_same_name_is_refused(authority, empty):
    with pytest.raises(InvalidCertificate, match="not issued by this CA"):
        verify_revocations(empty.revoke([1]).der, authority.public)


def test_a_list_under_another_name_is_refused(authority):
    other = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "other")])
    with pytest.raises(InvalidCertificate, match="exact shape"):
        verify_revocations(forge(authority, (x509.CRLNumber(1), False), issuer=other), authority.public)


@pytest.mark.parametrize(
    "extensions",
    [(), ((x509.CRLNumber(0), False),), ((x509.CRLNumber(2), False), (x509.DeltaCRLIndicator(1), True))],
    ids=["no number", "number 0", "a delta"],
)
def test_a_list_that_is_none_of_ours_is_refused_though_the_ca_signed_it(authority, extensions):
    with pytest.raises(InvalidCertificate, match="exact shape"):
        verify_revocations(forge(authority, *extensions), authority.public)


def test_a_list_over_the_size_limit_is_refused_unread(authority):
    with pytest.raises(InvalidCertificate, match="larger than"):
        verify_revocations(bytes(REVOCATIONS_BYTES_MAX + 1), authority.public)


def test_a_list_of_any_date_says_the_same(authority, monkeypatch):
    """The number says which list is newer: replicas with different clocks must reach the same verdict."""
    monkeypatch.setattr("tests.unit.crypto.test_crypto_revocation.NOW", datetime(1999, 1, 1, tzinfo=UTC))
    assert verify_revocations(forge(authority, (x509.CRLNumber(7), False)), authority.public).number == 7


@given(st.data())
def test_any_changed_byte_makes_it_invalid(authority, data):
    """The signature does not cover the outer encoding, but a list must still have only one valid encoding."""
    signed = forge(authority, (x509.CRLNumber(1), False))
    at = data.draw(st.integers(0, len(signed) - 1))
    changed = bytearray(signed)
    changed[at] ^= data.draw(st.integers(1, 255))
    with pytest.raises(InvalidCertificate):
        verify_revocations(bytes(changed), authority.public)


@given(st.binary(max_size=300))
def test_noise_is_refused_with_no_other_error(authority, noise):
    with pytest.raises(InvalidCertificate):
        verify_revocations(noise, authority.public)


def test_the_ca_keeps_every_certificate_that_it_issued(empty):
    key = PrivateKey.generate().public
    issued = {empty.issue_client("alice", key), empty.issue_client("alice", key), empty.issue_replica(key)}
    assert {path.read_bytes() for path in (empty._directory / "issued").iterdir()} == issued


def test_who_is_killed_while_it_issues_leaves_no_half_certificate(empty):
    """An unreadable certificate would block every revocation."""
    code = (
        "import os, sys; from pathlib import Path; from bft_crypto.ca import CertificateAuthority; "
        "from bft_crypto.keys import PrivateKey; authority = CertificateAuthority.load(Path(sys.argv[1])); "
        "os.fchmod = lambda *_: os.kill(os.getpid(), 9); authority.issue_client('alice', PrivateKey.generate().public)"
    )
    killed = subprocess.run([sys.executable, "-c", code, empty._directory], check=False)
    assert killed.returncode == -signal.SIGKILL
    assert list(read_issued(empty._directory)) == []
