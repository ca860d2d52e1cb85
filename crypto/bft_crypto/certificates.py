"""X.509 certificates of the cluster: the holder of a key, and the holder's role.  RFC 5280, RFC 8410

`verify_certificate` is a pure function: no clock, no files, no trust store, so that every replica reaches the same
verdict when executing a registration.  No library parses a certificate: a certificate has exactly the shape that the CA
writes (see `asn1`).  In TLS, OpenSSL checks the chain and the time, and then `verify_issued` applies the same rules as
in a registration.

A subject is the only URI among the subject alternative names:

    bft://CLUSTER/replica/ID    bft://CLUSTER/client/NAME    bft://CLUSTER/admin/NAME
"""

import re
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from functools import lru_cache
from typing import NamedTuple, Self

from bft_crypto import asn1
from bft_crypto.digests import sha256
from bft_crypto.keys import InvalidKey, PublicKey

CERTIFICATE_BYTES_MAX = 8 * 1024

_NAME = re.compile(r"[A-Za-z0-9._-]{1,64}")
_REPLICA_ID = re.compile(r"0|[1-9][0-9]{0,5}")  # one spelling a number
_URI = re.compile(r"bft://([^/]*)/([^/]*)/([^/]*)")
_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]*)-----END CERTIFICATE-----")
_CACHE_SIZE = 512  # parsed certificates kept, at most 8 KiB of DER each

_VERSION_3 = bytes.fromhex("a003020102")
# Basic constraints and key usage: a CA without subordinates, which signs certificates and lists; a key that only signs.
_OF_AUTHORITY = (
    asn1.extension(19, bytes.fromhex("30060101ff020100"), critical=True),
    asn1.extension(15, bytes.fromhex("03020106"), critical=True),
)
_OF_MEMBER = (
    asn1.extension(19, bytes.fromhex("3000"), critical=True),
    asn1.extension(15, bytes.fromhex("03020780"), critical=True),
)
_CLIENT_AUTH, _SERVER_AUTH = bytes.fromhex("06082b06010505070302"), bytes.fromhex("06082b06010505070301")
_DNS_NAME, _URI_NAME, _IP_ADDRESS = 0x82, 0x86, 0x87  # tags of subject alternative names


class InvalidCertificate(ValueError):
    """A certificate or revocation list that must not be trusted; the message is one line and says why."""


class ExpiredCertificate(InvalidCertificate):
    """The certificate has expired; the CA can renew the certificate."""


class Role(StrEnum):
    """The role in which a certified key may act."""

    REPLICA = "replica"
    CLIENT = "client"
    ADMIN = "admin"


def is_name(text: str) -> bool:
    """Whether `text` can name a cluster, client or admin: 1 to 64 of A-Z a-z 0-9 . _ - and no path component."""
    return _NAME.fullmatch(text) is not None and text not in {".", ".."}


@dataclass(frozen=True, slots=True)
class Subject:
    """The holder of a certificate.  Raises InvalidCertificate for names that `is_name` refuses."""

    cluster: str
    role: Role
    name: str  # of a replica: the number in decimal, without leading zeros

    def __post_init__(self) -> None:
        if not is_name(self.cluster):
            raise InvalidCertificate(f"{self.cluster!r} is no cluster name")
        if not is_name(self.name):
            raise InvalidCertificate(f"{self.name!r} is no {self.role} name")
        if self.role is Role.REPLICA and _REPLICA_ID.fullmatch(self.name) is None:
            raise InvalidCertificate(f"{self.name!r} is no replica number")

    @property
    def uri(self) -> str:
        """The one spelling that `parse` accepts."""
        return f"bft://{self.cluster}/{self.role}/{self.name}"

    @classmethod
    def parse(cls, uri: str) -> Self:
        """Read a URI; a subject has exactly one spelling.  Raises InvalidCertificate."""
        match = _URI.fullmatch(uri)
        if match is None:
            raise InvalidCertificate(f"{uri!r} is not of the form bft://CLUSTER/ROLE/NAME")
        cluster, role, name = match.groups()
        try:
            return cls(cluster, Role(role), name)
        except InvalidCertificate:
            raise
        except ValueError as error:
            raise InvalidCertificate(f"{role!r} is no role") from error


@dataclass(frozen=True, slots=True)
class Certificate:
    """A well-formed protocol certificate.  Only `verify_issued` and its callers prove the issuer."""

    subject_identity: Subject
    public_key: PublicKey
    not_before: int  # ns since the epoch, inclusive
    not_after: int  # ns since the epoch, inclusive
    serial: int  # positive
    der: bytes

    @property
    def fingerprint(self) -> bytes:
        """SHA-256 of the DER encoding."""
        return sha256(self.der)

    @property
    def pem(self) -> bytes:
        """The certificate as PEM."""
        lines = re.findall(rb".{1,64}", b64encode(self.der))
        return b"\n".join([b"-----BEGIN CERTIFICATE-----", *lines, b"-----END CERTIFICATE-----\n"])

    @staticmethod
    def from_der(der: bytes) -> "Certificate":
        """Read a certificate without checking its issuer.  Raises InvalidCertificate."""
        return _read(der)[0]

    @staticmethod
    def from_pem(pem: bytes) -> "Certificate":
        """Read the one certificate in `pem` without checking its issuer.  Raises InvalidCertificate."""
        return _read(der_of_pem(pem))[0]


def der_of_pem(pem: bytes) -> bytes:
    """The DER of the one certificate in `pem`.  Raises InvalidCertificate."""
    if len(pem) > 2 * CERTIFICATE_BYTES_MAX:
        raise InvalidCertificate("PEM is too large")
    first, *others = _all_of_pem(pem)
    if others:
        raise InvalidCertificate(f"PEM holds {1 + len(others)} certificates instead of one")
    return first


def _all_of_pem(pem: bytes) -> list[bytes]:
    with malformed_is_invalid("certificate"):
        found = [b64decode(text) for text in _PEM.findall(pem)]
    if not found:
        raise InvalidCertificate("malformed certificate: no PEM block holds a certificate")
    return found


def authority_of_pem(pem: bytes, *, at_time_ns: int = 0) -> bytes:
    """The CA's certificate in `pem`, as DER.  Raises InvalidCertificate, ExpiredCertificate if expired by then.

    After `CertificateAuthority.renew` the old and the new certificate may both be there, in any order: the certificate
    that is valid longest counts.
    """
    authorities = {read_authority(der): der for der in _all_of_pem(pem)}
    if len({(authority.cluster, authority.public_raw) for authority in authorities}) != 1:
        raise InvalidCertificate("these are the certificates of several CAs")
    latest = max(authorities, key=lambda authority: authority.not_after)
    if at_time_ns > latest.not_after:
        raise ExpiredCertificate("the CA's certificate has expired: `bft ca renew-ca`, where the CA is, renews it")
    return authorities[latest]


def verify_certificate(
    der: bytes, ca_der: bytes, *, cluster: str, at_time_ns: int, role: Role | None = None
) -> Certificate:
    """The certificate `der`, proven to be issued by the CA `ca_der` for `cluster` and valid at `at_time_ns`.

    With `role` given, the certificate must also be for that role.  Deterministic: the same arguments give the same
    verdict everywhere, also where some replicas have the CA's old certificate and some the renewed.  So only the
    validity of `der` counts here, which never exceeds the CA's; TLS checks the CA's validity.  Raises only
    InvalidCertificate, whatever the bytes.
    """
    certificate = verify_issued(der, ca_der)
    if at_time_ns < certificate.not_before:
        raise InvalidCertificate("the certificate is not valid yet")
    if at_time_ns > certificate.not_after:
        raise ExpiredCertificate("the certificate has expired")
    subject = certificate.subject_identity
    if subject.cluster != cluster:
        raise InvalidCertificate(f"the certificate is of cluster {subject.cluster!r}, not {cluster!r}")
    if role is not None and subject.role is not role:
        raise InvalidCertificate(f"the certificate is a {subject.role}'s, not a {role}'s")
    return certificate


@dataclass(frozen=True, slots=True)
class Authority:
    """The public key and the name of a cluster's CA."""

    cluster: str
    public_raw: bytes
    not_before: int
    not_after: int
    serial: int


@lru_cache(maxsize=16)
def read_authority(ca_der: bytes) -> Authority:
    """Check that `ca_der` is the self-signed certificate of a cluster's CA.  Raises InvalidCertificate."""
    with malformed_is_invalid("certificate of a CA"):
        fields = _Fields.of(ca_der)
        fields.require_shape(asn1.name(fields.issuer, unit="ca"), *_OF_AUTHORITY, fields.subject_key_identifier)
    if not asn1.is_signed_by(ca_der, fields.key.raw):
        raise InvalidCertificate("the CA's certificate is not self-signed")
    return Authority(fields.issuer, fields.key.raw, *fields.validity_ns, fields.serial)


@lru_cache(maxsize=_CACHE_SIZE)
def verify_issued(der: bytes, ca_der: bytes) -> Certificate:
    """The part of `verify_certificate` that depends on the two certificates alone.  Raises InvalidCertificate."""
    authority = read_authority(ca_der)
    _require_size(der)
    # The signature comes first: after the check, only bytes that the cluster's CA wrote are read.
    if asn1.is_signed_by(der, authority.public_raw):
        certificate, issuer = _read(der)
        if issuer == (authority.cluster, asn1.key_identifier(authority.public_raw)):
            return certificate
    raise InvalidCertificate("the certificate is not issued by this CA")


@lru_cache(maxsize=_CACHE_SIZE)
def _read(der: bytes) -> tuple[Certificate, tuple[str, bytes]]:
    """The certificate, and the name and key identifier of the issuer that the certificate claims."""
    with malformed_is_invalid("certificate"):
        fields = _Fields.of(der)
        *_, authority_key, names = fields.extensions
        _, value = asn1.split(names)
        uri, *hosts = asn1.split(asn1.content_of(value))
        subject = Subject.parse(asn1.content_of(uri).decode("ascii"))
        is_replica = subject.role is Role.REPLICA
        issuer_key = authority_key[-20:]
        fields.require_shape(
            asn1.name(subject.name, unit=subject.role),
            *_OF_MEMBER,
            asn1.extension(37, asn1.sequence(_CLIENT_AUTH, _SERVER_AUTH * is_replica)),
            fields.subject_key_identifier,
            asn1.authority_key_identifier(issuer_key),
            asn1.extension(
                17, asn1.sequence(asn1.element(_URI_NAME, subject.uri.encode()), *map(_host, hosts * is_replica))
            ),
        )
    return Certificate(subject, fields.key, *fields.validity_ns, fields.serial, der), (fields.issuer, issuer_key)


def _host(name: bytes) -> bytes:
    """A replica's host as the CA writes the host.  Raises ValueError."""
    tag, host = name[0], asn1.content_of(name)
    if (tag == _DNS_NAME and host and host.isascii()) or (tag == _IP_ADDRESS and len(host) in (4, 16)):
        return asn1.element(tag, host)
    raise ValueError("no host")


class _Fields(NamedTuple):
    """The fields that vary in every certificate.  The fields mean nothing until `require_shape` has returned."""

    body: bytes
    serial: int
    issuer: str  # the common name, which is the cluster's name
    validity: tuple[datetime, datetime]
    key: PublicKey
    extensions: list[bytes]

    @classmethod
    def of(cls, der: bytes) -> Self:
        """Raises ValueError."""
        _require_size(der)
        body, _ = asn1.body_and_signature(der)
        _, serial, _, issuer, validity, _, key_info, extensions = asn1.split(body)
        _, _, common_name = asn1.split(issuer)
        _, text = asn1.split(asn1.content_of(common_name))
        cluster = asn1.content_of(text).decode("ascii")
        if not is_name(cluster):
            raise ValueError("no cluster name")
        not_before, not_after = map(asn1.read_time, asn1.split(validity))
        algorithm, _ = asn1.split(key_info)
        if algorithm != asn1.ED25519:
            raise InvalidCertificate("the certificate's key is not Ed25519")
        try:
            key = PublicKey(key_info[-32:])
        except InvalidKey as error:
            raise InvalidCertificate(str(error)) from error
        listed = asn1.split(asn1.content_of(extensions))
        return cls(body, asn1.read_number(serial), cluster, (not_before, not_after), key, listed)

    @property
    def validity_ns(self) -> tuple[int, int]:
        """(not before, not after); the last second counts whole."""
        not_before, not_after = (int(moment.timestamp()) * 10**9 for moment in self.validity)
        return not_before, not_after + 10**9 - 1

    @property
    def subject_key_identifier(self) -> bytes:
        return asn1.extension(14, asn1.element(0x04, asn1.key_identifier(self.key.raw)))

    def require_shape(self, subject: bytes, *extensions: bytes) -> None:
        """Raise ValueError unless the certificate is, byte for byte, what the CA writes for these values."""
        expected = asn1.sequence(
            _VERSION_3,
            asn1.integer(self.serial),
            asn1.ED25519,
            asn1.name(self.issuer, unit="ca"),
            asn1.sequence(*map(asn1.time, self.validity)),
            subject,
            asn1.sequence(asn1.ED25519, asn1.element(0x03, b"\0", self.key.raw)),
            asn1.element(0xA3, asn1.sequence(*extensions)),
        )
        if self.body != expected:
            raise ValueError("another shape")


def _require_size(der: bytes) -> None:
    if len(der) > CERTIFICATE_BYTES_MAX:
        raise InvalidCertificate(f"the certificate is larger than {CERTIFICATE_BYTES_MAX} bytes")


@contextmanager
def malformed_is_invalid(what: str) -> Iterator[None]:
    """Turn a reader's ValueError into InvalidCertificate."""
    try:
        yield
    except InvalidCertificate:
        raise
    except ValueError as error:
        raise InvalidCertificate(f"malformed {what}: only the exact shape that `bft ca` writes is accepted") from error
