"""Certificates in which one member's CA claims another member's names."""

from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID

from bft_crypto import ca
from bft_crypto.certificates import (
    Role,
    Subject,
    verify_certificate,
)
from bft_crypto.keys import PrivateKey

MEMBER = "north"
KEY = PrivateKey(b"\x0b" * 32)
NOW_NS = int(datetime.now(UTC).timestamp()) * 10**9


class Forge:
    """Builds certificates that the CA would never issue, signed with its key; any part can be replaced or omitted."""

    def __init__(self, authority):
        self.authority = authority
        self.key = Ed25519PrivateKey.from_private_bytes(authority._key._seed)

    def __call__(self, *, issuer=None, public=None, signer=None, hash_=None, serial=77, subject=None, **parts):
        public = public or Ed25519PublicKey.from_public_bytes(KEY.public.raw)
        parts = {
            "constraints": (x509.BasicConstraints(ca=False, path_length=None), True),
            "usage": (self.usage(digital_signature=True), True),
            "purposes": (x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), False),
            "own_key": (x509.SubjectKeyIdentifier.from_public_key(public), False),
            "issuer_key": (x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()), False),
            "names": (self.uris(f"bft://{MEMBER}/client/alice"), False),
        } | parts
        now = datetime.now(UTC)
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject or ca._name(f"{self.authority.member}/alice", unit="client"))
            .issuer_name(issuer or self.authority.certificate.subject)
            .public_key(public)
            .serial_number(serial)
            .not_valid_before(now - timedelta(hours=1))
            .not_valid_after(now + timedelta(days=1))
        )
        for part in parts.values():
            if part is not None:
                builder = builder.add_extension(part[0], critical=part[1])
        return builder.sign(signer or self.key, hash_).public_bytes(Encoding.DER)

    def verify(self, **parts):
        return verify_certificate(self(**parts), [self.authority.public], at_time_ns=NOW_NS)

    @staticmethod
    def uris(*uris):
        return x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri) for uri in uris])

    @staticmethod
    def usage(*, digital_signature=False, key_cert_sign=False):
        return x509.KeyUsage(
            digital_signature=digital_signature,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            key_cert_sign=key_cert_sign,
            crl_sign=False,
            encipher_only=False,
            decipher_only=False,
        )


CLAIMS = [(), ("name",), ("key",), ("name", "key")]


def impersonation(forger, victim, public, claims=()):
    """A certificate for the victim's client alice, signed by the forger's CA.

    `claims` selects which issuer fields are copied from the victim's CA: its "name", its "key" identifier, or both.
    """
    subject = Subject.of(victim.member, Role.CLIENT, "alice")
    claimed = Ed25519PublicKey.from_public_bytes((victim if "key" in claims else forger).public.public_raw)
    return Forge(forger)(
        public=Ed25519PublicKey.from_public_bytes(public.raw),
        subject=ca._name(subject.name, unit="client"),
        names=(Forge.uris(subject.uri), False),
        issuer=(victim if "name" in claims else forger).certificate.subject,
        issuer_key=(x509.AuthorityKeyIdentifier.from_issuer_public_key(claimed), False),
    )
