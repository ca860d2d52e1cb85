"""Issuing certificates and verifying their holder, role, member and validity period."""

import itertools
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID
from hypothesis import given, settings
from hypothesis import strategies as st

from bft_crypto import ca
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import (
    CERTIFICATE_BYTES_MAX,
    Certificate,
    InvalidCertificate,
    Role,
    Subject,
    der_of_pem,
    read_authority,
    verify_certificate,
)
from bft_crypto.keys import InvalidKey
from tests.unit.crypto.impersonation import CLAIMS, KEY, MEMBER, NOW_NS, Forge, impersonation

DAY_NS = 86_400 * 10**9


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return CertificateAuthority.create(tmp_path_factory.mktemp("ca"), MEMBER)


@pytest.fixture(scope="module")
def other_authority(tmp_path_factory):
    """Another CA with the same names."""
    return CertificateAuthority.create(tmp_path_factory.mktemp("other"), MEMBER)


def check(authority, pem, *, at=NOW_NS):
    return verify_certificate(der_of_pem(pem), [authority.public], at_time_ns=at)


@contextmanager
def travel(days: int) -> Iterator[None]:
    """Shift the CA's clock by `days`."""

    class Elsewhen(datetime):
        @classmethod
        def now(cls, tz=None):
            return datetime.now(tz) + timedelta(days=days)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ca, "datetime", Elsewhen)
        yield


def refusal_of(function, *args, **kwargs) -> str:
    """Return the InvalidCertificate message, or "" if none is raised; any other exception fails the test."""
    try:
        function(*args, **kwargs)
    except InvalidCertificate as refusal:
        return str(refusal)
    return ""


@pytest.fixture(scope="module")
def template(authority):
    """The DER that hostile certificates start from."""
    return der_of_pem(authority.issue_replica(KEY.public, ["h"]))


@pytest.fixture(scope="module")
def forge(authority):
    return Forge(authority)


class TestSubject:
    @pytest.mark.parametrize(
        ("subject", "uri"),
        [
            (Subject(Role.REPLICA, "north/0badcafe"), "bft://north/replica/0badcafe"),
            (Subject(Role.CLIENT, "north/a.b_c-D"), "bft://north/client/a.b_c-D"),
            (Subject(Role.CLIENT, "north"), "bft://owner/client/north"),
            (Subject(Role.ADMIN, "x" * 64), f"bft://owner/admin/{'x' * 64}"),
        ],
    )
    def test_a_subject_round_trips_through_its_uri(self, subject, uri):
        assert subject.uri == uri
        assert Subject.parse(uri) == subject

    @pytest.mark.parametrize(
        "uri",
        [
            "",
            "bft://",
            "bft://c/client",
            "bft://c/client/",
            "bft:///client/a",
            "bft://c//a",
            "bft://c/root/a",
            "bft://c/CLIENT/a",
            "BFT://c/client/a",
            "http://c/client/a",
            "bft://c/client/a/",
            "bft://c/client/a/b",
            "bft://c/client/a\n",
            "bft://c/client/a b",
            "bft://c/client/a%20",
            "bft://c/client/a?x",
            "bft://c/client/é",
            "bft://c/client/..",
            "bft://./client/a",
            "bft://c/client/" + "x" * 65,
            "bft://" + "x" * 65 + "/client/a",
            "bft://u@c/client/a",
            "bft://c:1/client/a",
            "bft://c/client/" + "x" * 63,  # too long with the prefix
            "bft://C/client/a",
            "bft://owner/client/north/a",
            "bft://owner/client/owner/a",
        ],
    )
    def test_a_malformed_or_non_canonical_subject_uri_is_rejected(self, uri):
        with pytest.raises(InvalidCertificate):
            Subject.parse(uri)

    @given(st.text(max_size=30))
    def test_any_accepted_subject_uri_is_formatted_back_unchanged(self, tail):
        uri = "bft://c/" + tail
        try:
            subject = Subject.parse(uri)
        except InvalidCertificate:
            return
        assert subject.uri == uri


class TestIssued:
    def test_a_replica_certificate_is_named_after_its_member_and_key_prefix(self, authority):
        certificate = check(authority, authority.issue_replica(KEY.public))
        assert certificate.subject_identity == Subject(Role.REPLICA, f"north/{KEY.public.hex()[:8]}")
        assert (certificate.public_key, certificate.authority) == (KEY.public, authority.public.public_raw)

    @pytest.mark.parametrize("role", [Role.CLIENT, Role.ADMIN])
    def test_a_client_certificate_contains_the_role_member_and_client_name(self, authority, role):
        certificate = check(authority, authority.issue_client("alice", KEY.public, role))
        assert certificate.subject_identity == Subject(role, "north/alice")

    def test_replica_and_ca_certificates_never_expire(self, authority):
        assert check(authority, authority.issue_replica(KEY.public), at=NOW_NS + 1000 * 365 * DAY_NS)
        assert authority.certificate.not_valid_after_utc.year == 9999

    def test_a_replica_certificate_lists_each_ip_address_and_dns_name_once(self, authority):
        pem = authority.issue_replica(KEY.public, ["10.0.0.1", "::1", "r0.example", "10.0.0.1"])
        names = x509.load_pem_x509_certificate(pem).extensions.get_extension_for_class(x509.SubjectAlternativeName)
        assert [str(ip) for ip in names.value.get_values_for_type(x509.IPAddress)] == ["10.0.0.1", "::1"]
        assert names.value.get_values_for_type(x509.DNSName) == ["r0.example"]

    def test_issued_certificates_have_distinct_serial_numbers(self, authority):
        pems = [authority.issue_client("alice", KEY.public) for _ in range(5)]
        assert len({Certificate.from_pem(pem).serial for pem in pems}) == 5

    def test_a_certificate_is_valid_for_the_requested_number_of_days(self, authority):
        certificate = check(authority, authority.issue_client("alice", KEY.public, days=10))
        assert abs(certificate.not_after - (NOW_NS + 10 * DAY_NS)) < DAY_NS

    def test_a_certificate_round_trips_through_pem(self, authority):
        certificate = Certificate.from_pem(authority.issue_client("alice", KEY.public))
        assert Certificate.from_pem(certificate.pem) == certificate

    @pytest.mark.parametrize("host", ["", "a b", "http://x", "é.example", "x/y"])
    def test_an_invalid_host_is_rejected(self, authority, host):
        with pytest.raises(ValueError, match="host"):
            authority.issue_replica(KEY.public, [host])

    @pytest.mark.parametrize("name", ["", "a/b", "..", "x" * 65, "a\nb"])
    def test_an_invalid_client_name_is_rejected(self, authority, name):
        with pytest.raises(ValueError, match="name"):
            authority.issue_client(name, KEY.public)


class TestVerdict:
    def test_a_certificate_from_another_ca_with_the_same_name_is_rejected(self, authority, other_authority):
        with pytest.raises(InvalidCertificate, match="any known CA of member north"):
            check(authority, other_authority.issue_client("alice", KEY.public))

    def test_the_validity_period_includes_both_of_its_endpoints(self, authority):
        pem = authority.issue_client("alice", KEY.public, days=10)
        certificate = Certificate.from_pem(pem)
        check(authority, pem, at=certificate.not_before)
        check(authority, pem, at=certificate.not_after)
        with pytest.raises(InvalidCertificate, match="not valid"):
            check(authority, pem, at=certificate.not_before - 1)
        with pytest.raises(InvalidCertificate, match="has expired"):
            check(authority, pem, at=certificate.not_after + 1)

    def test_verifying_a_certificate_twice_gives_the_same_result(self, authority):
        pem = authority.issue_client("alice", KEY.public)
        assert check(authority, pem) == check(authority, pem)
        for _ in range(2):
            with pytest.raises(InvalidCertificate):
                check(authority, pem, at=NOW_NS + 900 * DAY_NS)

    def test_a_ca_certificate_cannot_be_used_as_an_identity(self, authority):
        with pytest.raises(InvalidCertificate):
            check(authority, authority.pem)

    def test_a_leaf_certificate_cannot_be_used_as_a_ca(self, authority):
        leaf = der_of_pem(authority.issue_replica(KEY.public, []))
        with pytest.raises(InvalidCertificate):
            read_authority(leaf)

    def test_a_flipped_bit_anywhere_is_refused(self, authority):
        der = der_of_pem(authority.issue_client("alice", KEY.public))
        for position, bit in itertools.product(range(len(der)), range(8)):
            hostile = der[:position] + bytes([der[position] ^ (1 << bit)]) + der[position + 1 :]
            with pytest.raises(InvalidCertificate):
                verify_certificate(hostile, [authority.public], at_time_ns=NOW_NS)

    def test_a_non_canonical_certificate_encoding_is_rejected(self, authority):
        """A bit string may declare trailing zero bits unused, outside of the signed bytes."""
        ders = (der_of_pem(authority.issue_client("alice", KEY.public)) for _ in range(100))
        der = next(der for der in ders if not der[-1] & 1)
        assert der[-65] == 0
        with pytest.raises(InvalidCertificate, match="exact shape"):
            verify_certificate(der[:-65] + b"\x01" + der[-64:], [authority.public], at_time_ns=NOW_NS)

    def test_trailing_bytes_are_refused(self, authority):
        der = der_of_pem(authority.issue_client("alice", KEY.public))
        with pytest.raises(InvalidCertificate):
            verify_certificate(der + b"\0", [authority.public], at_time_ns=NOW_NS)


class TestProfile:
    """A certificate that the CA signed by mistake is refused as well."""

    def test_the_unmodified_hand_built_certificate_is_accepted(self, forge):
        assert forge.verify().subject_identity == Subject(Role.CLIENT, "north/alice")

    def test_a_certificate_with_two_uris_is_rejected(self, forge):
        names = forge.uris(f"bft://{MEMBER}/client/alice", f"bft://{MEMBER}/replica/0")
        with pytest.raises(InvalidCertificate, match="exact shape"):
            forge.verify(names=(names, False))

    def test_a_certificate_without_a_uri_is_rejected(self, forge):
        names = x509.SubjectAlternativeName([x509.DNSName("alice")])
        with pytest.raises(InvalidCertificate, match="not of the form"):
            forge.verify(names=(names, False))

    def test_a_certificate_without_a_subject_alternative_name_is_rejected(self, forge):
        with pytest.raises(InvalidCertificate, match="exact shape"):
            forge.verify(names=None)

    def test_a_replica_certificate_without_server_auth_usage_is_rejected(self, forge):
        with pytest.raises(InvalidCertificate, match="exact shape"):
            forge.verify(
                subject=ca._name("north/0", unit="replica"), names=(forge.uris(f"bft://{MEMBER}/replica/0"), False)
            )

    def test_missing_extended_key_usages_are_refused(self, forge):
        with pytest.raises(InvalidCertificate, match="exact shape"):
            forge.verify(purposes=None)

    def test_the_wildcard_extended_key_usage_is_rejected(self, forge):
        purposes = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE])
        with pytest.raises(InvalidCertificate, match="exact shape"):
            forge.verify(purposes=(purposes, False))

    def test_a_subordinate_ca_certificate_cannot_be_used_as_an_identity(self, forge):
        with pytest.raises(InvalidCertificate, match="exact shape"):
            forge.verify(constraints=(x509.BasicConstraints(ca=True, path_length=None), True))

    @pytest.mark.parametrize("usage", [{}, {"digital_signature": True, "key_cert_sign": True}])
    def test_an_unexpected_key_usage_is_rejected(self, forge, usage):
        with pytest.raises(InvalidCertificate, match="exact shape"):
            forge.verify(usage=(forge.usage(**usage), True))

    def test_a_missing_key_usage_is_refused(self, forge):
        with pytest.raises(InvalidCertificate, match="exact shape"):
            forge.verify(usage=None)

    @pytest.mark.parametrize("critical", [True, False])
    def test_an_unknown_extension_is_rejected(self, forge, critical):
        unknown = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3.4"), b"\x05\x00")
        with pytest.raises(InvalidCertificate, match="exact shape"):
            forge.verify(extra=(unknown, critical))

    def test_a_subject_name_that_differs_from_the_uri_is_refused(self, forge):
        with pytest.raises(InvalidCertificate, match="exact shape"):
            forge.verify(subject=ca._name("north/bob", unit="client"))

    def test_a_client_certificate_with_a_host_name_is_rejected(self, forge):
        names = x509.SubjectAlternativeName([*forge.uris(f"bft://{MEMBER}/client/alice"), x509.DNSName("h")])
        with pytest.raises(InvalidCertificate, match="exact shape"):
            forge.verify(names=(names, False))

    def test_a_wrong_issuer_name_is_rejected(self, forge):
        with pytest.raises(InvalidCertificate, match="any known CA of member north"):
            forge.verify(issuer=ca._name("x", unit="ca"))

    def test_a_wrong_issuer_key_identifier_is_rejected(self, forge):
        with pytest.raises(InvalidCertificate, match="any known CA of member north"):
            forge.verify(issuer_key=(x509.AuthorityKeyIdentifier(bytes(20), None, None), False))

    def test_a_key_that_is_not_ed25519_is_refused(self, forge):
        with pytest.raises(InvalidCertificate, match="not Ed25519"):
            forge.verify(public=ec.generate_private_key(ec.SECP256R1()).public_key())

    def test_a_small_order_key_is_refused(self, forge):
        with pytest.raises(InvalidCertificate, match="small order"):
            forge.verify(public=Ed25519PublicKey.from_public_bytes(b"\x01" + bytes(31)))

    def test_an_ecdsa_signed_certificate_is_rejected(self, forge):
        with pytest.raises(InvalidCertificate, match="exact shape"):
            forge.verify(signer=ec.generate_private_key(ec.SECP256R1()), hash_=SHA256())

    def test_a_certificate_over_the_size_limit_is_refused(self, forge):
        padding = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3.4"), bytes(CERTIFICATE_BYTES_MAX))
        with pytest.raises(InvalidCertificate, match="larger than"):
            forge.verify(extra=(padding, False))


class TestMembers:
    """A CA speaks only for its own member."""

    @pytest.mark.parametrize("claims", CLAIMS)
    @pytest.mark.parametrize(("forger", "victim"), [("north", "south"), ("owner", "north"), ("north", "owner")])
    def test_a_ca_cannot_certify_names_belonging_to_another_member(self, tmp_path, forger, victim, claims):
        own, other = (CertificateAuthority.create(tmp_path / name, name) for name in (forger, victim))
        forged = impersonation(own, other, KEY.public, claims)
        assert Certificate.from_der(forged).subject_identity == Subject.of(victim, Role.CLIENT, "alice")
        with pytest.raises(InvalidCertificate, match=f"any known CA of member {victim}"):
            verify_certificate(forged, [own.public, other.public], at_time_ns=NOW_NS)

    def test_the_owner_ca_cannot_issue_names_with_a_member_prefix(self, tmp_path):
        with pytest.raises(InvalidCertificate, match="does not belong to member owner"):
            CertificateAuthority.create(tmp_path, "owner").issue_client("north/alice", KEY.public)

    def test_verification_reports_which_of_two_cas_issued_the_certificate(self, authority, other_authority):
        both = [authority.public, other_authority.public]
        for issuer in (authority, other_authority):
            der = der_of_pem(issuer.issue_client("alice", KEY.public))
            assert verify_certificate(der, both, at_time_ns=NOW_NS).authority == issuer.public.public_raw


class TestAuthority:
    def test_a_new_ca_can_be_reloaded_and_issue_certificates(self, tmp_path):
        created = CertificateAuthority.create(tmp_path / "new" / "ca", MEMBER)
        loaded = CertificateAuthority.load(tmp_path / "new" / "ca")
        assert loaded.member == MEMBER
        assert check(created, loaded.issue_client("alice", KEY.public))

    def test_the_ca_key_file_has_mode_0600(self, tmp_path):
        CertificateAuthority.create(tmp_path, MEMBER)
        assert (tmp_path / "ca.key").stat().st_mode & 0o7777 == 0o600

    @pytest.mark.parametrize("kept", ["ca.key", "ca.crt"])
    def test_a_ca_is_never_overwritten(self, tmp_path, kept):
        (tmp_path / kept).write_bytes(b"precious")
        with pytest.raises(FileExistsError, match=kept):
            CertificateAuthority.create(tmp_path, MEMBER)
        assert [path.name for path in tmp_path.iterdir()] == [kept]
        assert (tmp_path / kept).read_bytes() == b"precious"

    @pytest.mark.parametrize("name", ["a/b", "North", "", "1st", "x" * 33])
    def test_an_invalid_member_name_is_rejected(self, tmp_path, name):
        with pytest.raises(ValueError, match="invalid member name"):
            CertificateAuthority.create(tmp_path, name)
        assert not list(tmp_path.iterdir())

    def test_a_ca_whose_key_others_can_read_is_refused(self, tmp_path):
        CertificateAuthority.create(tmp_path, MEMBER)
        (tmp_path / "ca.key").chmod(0o644)
        with pytest.raises(InvalidKey, match="chmod 600"):
            CertificateAuthority.load(tmp_path)

    def test_a_ca_with_a_mismatched_key_and_certificate_is_rejected(self, tmp_path, other_authority):
        CertificateAuthority.create(tmp_path, MEMBER)
        (tmp_path / "ca.crt").write_bytes(other_authority.pem)
        with pytest.raises(InvalidCertificate, match="does not match"):
            CertificateAuthority.load(tmp_path)

    @pytest.mark.parametrize(("path_length", "is_own"), [(0, True), (None, True), (1, True), (0, False)])
    def test_a_ca_allowing_subordinates_or_with_a_foreign_key_id_is_rejected(self, path_length, is_own):
        """With the key identifier of another member's CA, a CA could take that CA's place in a TLS library."""
        key = Ed25519PrivateKey.generate()
        identified = (key if is_own else Ed25519PrivateKey.generate()).public_key()
        name = ca._name(MEMBER, unit="ca")
        now = datetime.now(UTC)
        forged = (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(name)
            .public_key(key.public_key())
            .serial_number(5)
            .not_valid_before(now)
            .not_valid_after(now + timedelta(days=1))
            .add_extension(x509.BasicConstraints(ca=True, path_length=path_length), critical=True)
            .add_extension(ca._key_usage(key_cert_sign=True, crl_sign=True), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(identified), critical=False)
            .sign(key, None)
        )
        assert bool(refusal_of(read_authority, forged.public_bytes(Encoding.DER))) == (path_length != 0 or not is_own)

    def test_a_certificate_whose_dates_reach_beyond_2049_is_accepted(self, tmp_path):
        """X.509 uses a different encoding for later years."""
        days = (datetime(2049, 6, 1, tzinfo=UTC) - datetime.now(UTC)).days
        with travel(days):
            late = CertificateAuthority.create(tmp_path, MEMBER)
            pem = late.issue_client("alice", KEY.public)
        assert check(late, pem, at=NOW_NS + (days + 800) * DAY_NS).pem == pem

    def test_a_ca_with_an_invalid_self_signature_is_rejected(self, authority):
        with pytest.raises(InvalidCertificate, match="not self-signed"):
            read_authority(authority.public.der[:-1] + bytes((authority.public.der[-1] ^ 1,)))

    @pytest.mark.parametrize("count", [0, 2])
    def test_a_pem_file_must_contain_exactly_one_certificate(self, authority, count):
        with pytest.raises(InvalidCertificate):
            der_of_pem(authority.pem * count)


class TestHostileBytes:
    """Any input yields either a certificate or InvalidCertificate, never another exception."""

    @staticmethod
    def read(der, authority):
        for read in (Certificate.from_der, read_authority):
            assert "\n" not in refusal_of(read, der)
        with pytest.raises(InvalidCertificate):
            verify_certificate(der, [authority.public], at_time_ns=NOW_NS)

    @given(der=st.binary(max_size=200))
    @settings(max_examples=200, deadline=None)
    def test_random_bytes_are_rejected_as_an_invalid_certificate(self, authority, der):
        self.read(der, authority)

    @given(data=st.data())
    @settings(max_examples=800, deadline=None)
    def test_a_certificate_with_corrupted_bytes_is_rejected(self, authority, template, data):
        der = bytearray(template)
        for _ in range(data.draw(st.integers(1, 4))):
            position = data.draw(st.integers(0, len(der) - 1))
            der[position] = der[position] ^ data.draw(st.integers(1, 255))
        if bytes(der) != template:
            self.read(bytes(der), authority)

    @given(data=st.data())
    @settings(max_examples=200, deadline=None)
    def test_a_truncated_or_spliced_certificate_is_rejected(self, authority, template, data):
        start, end = sorted(data.draw(st.tuples(st.integers(0, len(template)), st.integers(0, len(template)))))
        hostile = template[:start] + data.draw(st.binary(max_size=20)) + template[end:]
        if hostile != template:
            self.read(hostile, authority)

    @given(tail=st.binary(max_size=60), kind=st.sampled_from(["2.5.29.17", "2.5.29.15", "2.5.29.37", "2.5.29.19"]))
    @settings(max_examples=300, deadline=None)
    def test_arbitrary_content_in_a_known_extension_raises_no_unexpected_exception(self, forge, tail, kind):
        part = {"2.5.29.17": "names", "2.5.29.15": "usage", "2.5.29.37": "purposes", "2.5.29.19": "constraints"}[kind]
        hostile = (x509.UnrecognizedExtension(x509.ObjectIdentifier(kind), tail), False)
        assert "\n" not in refusal_of(forge.verify, **{part: hostile})

    @pytest.mark.parametrize(
        "pem", [b"", b"x" * 100_000, b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----"]
    )
    def test_invalid_pem_is_rejected(self, pem):
        with pytest.raises(InvalidCertificate):
            Certificate.from_pem(pem)
