"""The cluster's certificate authority: one Ed25519 key in a directory, kept off the replicas."""

import dataclasses
import ipaddress
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Self

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from bft_crypto.asn1 import ORGANIZATION
from bft_crypto.ca_commands import CaCommand, sign_command
from bft_crypto.certificates import (
    Certificate,
    InvalidCertificate,
    Role,
    Subject,
    authority_of_pem,
    is_name,
    read_authority,
)
from bft_crypto.digests import sha256
from bft_crypto.files import locked, replace, write_new
from bft_crypto.keys import PrivateKey, PublicKey
from bft_crypto.revocation import REVOCATIONS_BYTES_MAX, RevocationList, verify_revocations
from bft_crypto.signatures import Domain

KEY_FILE = "ca.key"
CERTIFICATE_FILE = "ca.crt"
REVOCATIONS_FILE = "revoked.crl"
ISSUED = "issued"  # a copy of every certificate, by serial number, so that a lost one can still be revoked
LEAF_DAYS = 825
AUTHORITY_DAYS = 3650

_BACKDATE = timedelta(hours=1)  # hosts whose clock is slow must be able to use a fresh certificate
_BOTH_WAYS = (ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH)
_CLIENT_ONLY = (ExtendedKeyUsageOID.CLIENT_AUTH,)


@dataclass(frozen=True, slots=True)
class CertificateAuthority:
    """Issues the cluster's certificates; made by `create` or `load`."""

    cluster: str
    certificate: x509.Certificate
    _key: PrivateKey
    _directory: Path

    @classmethod
    def create(cls, directory: Path, cluster: str) -> Self:
        """Make a CA for `cluster` in `directory` (ca.key, mode 0600, and ca.crt).

        Raises FileExistsError rather than overwrite, ValueError for a bad cluster name.
        """
        if not is_name(cluster):
            raise ValueError(f"{cluster!r} is no cluster name: use 1 to 64 of A-Z a-z 0-9 . _ -")
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        certificate_path = directory / CERTIFICATE_FILE
        if certificate_path.exists():
            raise FileExistsError(f"{certificate_path} exists: a CA is never overwritten")
        key = PrivateKey.generate()
        certificate = _self_signed(key, cluster, not_before=datetime.now(UTC) - _BACKDATE)
        key.save(directory / KEY_FILE)
        write_new(certificate_path, certificate.public_bytes(Encoding.PEM), mode=0o644)
        return cls(cluster, certificate, key, directory)

    @classmethod
    def load(cls, directory: Path, *, may_be_expired: bool = False) -> Self:
        """Open the CA that `create` made.  Raises InvalidKey, InvalidCertificate or OSError."""
        key = PrivateKey.load(directory / KEY_FILE)
        path = directory / CERTIFICATE_FILE
        now = datetime.now(UTC)
        der = authority_of_pem(path.read_bytes(), at_time_ns=0 if may_be_expired else int(now.timestamp()) * 10**9)
        authority, certificate = read_authority(der), x509.load_der_x509_certificate(der)
        if authority.public_raw != key.public.raw:
            raise InvalidCertificate(f"{path} does not belong to {KEY_FILE}")
        if now < certificate.not_valid_before_utc:
            raise InvalidCertificate(f"the clock is wrong: it says {now.date()}, when {path} was not made yet")
        return cls(authority.cluster, certificate, key, directory)

    def renew(self) -> Self:
        """The same CA with a certificate that is valid for ten years from now; durable on return.

        Key and name stay.  So everything that the CA ever signed is valid under both certificates, and machines may get
        the new certificate at any time before the old certificate expires.
        """
        certificate = _self_signed(self._key, self.cluster, not_before=self.certificate.not_valid_before_utc)
        replace(self._directory / CERTIFICATE_FILE, certificate.public_bytes(Encoding.PEM), mode=0o644)
        return dataclasses.replace(self, certificate=certificate)

    @property
    def der(self) -> bytes:
        """The CA's own certificate as DER, for `verify_certificate`."""
        return self.certificate.public_bytes(Encoding.DER)

    @property
    def pem(self) -> bytes:
        """The CA's own certificate as PEM."""
        return self.certificate.public_bytes(Encoding.PEM)

    def issue_replica(
        self, replica_id: int, public: PublicKey, hosts: Sequence[str], *, days: int = AUTHORITY_DAYS
    ) -> bytes:
        """PEM certificate of replica `replica_id`, which may serve and connect; `hosts` are DNS names or addresses.

        It is valid as long as the CA.  A shorter life would protect nothing, because the configuration pins the key,
        and would end all replicas on the same day.
        """
        return self._issue_member(Role.REPLICA, str(replica_id), public, hosts, days)

    def issue_client(self, name: str, public: PublicKey, *, days: int = LEAF_DAYS) -> bytes:
        """PEM certificate of client `name`."""
        return self._issue_member(Role.CLIENT, name, public, (), days)

    def issue_admin(self, name: str, public: PublicKey, *, days: int = LEAF_DAYS) -> bytes:
        """PEM certificate of admin `name`."""
        return self._issue_member(Role.ADMIN, name, public, (), days)

    def _issue_member(self, role: Role, name: str, public: PublicKey, hosts: Sequence[str], days: int) -> bytes:
        identity = Subject(self.cluster, role, name)
        names = [x509.UniformResourceIdentifier(identity.uri), *map(host_name, dict.fromkeys(hosts))]
        usages = _BOTH_WAYS if role is Role.REPLICA else _CLIENT_ONLY
        serial = x509.random_serial_number()
        pem = self._issue(_name(name, unit=role), serial, _library_public(public), names, usages, days)
        self.keep(pem, serial)
        return pem

    def issue_etcd(self, name: str, hosts: Sequence[str], *, days: int) -> tuple[bytes, bytes]:
        """Key and certificate as PEM for etcd's interface: a server's at `hosts`, or without hosts a client's.

        Many gRPC libraries know no Ed25519, so the key is a P-256 key.  Replicas refuse such a certificate, and no copy
        is kept, because nothing checks such a certificate for revocation.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        usages = (ExtendedKeyUsageOID.SERVER_AUTH,) if hosts else _CLIENT_ONLY
        names = [host_name(host) for host in dict.fromkeys(hosts)]
        serial = x509.random_serial_number()
        pem = self._issue(_name(name, unit="etcd"), serial, key.public_key(), names, usages, days)
        return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), pem

    def keep(self, pem: bytes, serial: int) -> None:
        """Keep a copy of a certificate that this CA issued, durable on return."""
        (self._directory / ISSUED).mkdir(exist_ok=True)
        replace(self._directory / ISSUED / f"{serial:x}.crt", pem, mode=0o644)

    def _issue(
        self,
        subject: x509.Name,
        serial: int,
        public: Ed25519PublicKey | ec.EllipticCurvePublicKey,
        names: Sequence[x509.GeneralName],
        usages: Sequence[x509.ObjectIdentifier],
        days: int,
    ) -> bytes:
        if days < 1:
            raise ValueError("a certificate is valid for at least one day")
        now = datetime.now(UTC)
        issuer = self.certificate
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(issuer.subject)
            .public_key(public)
            .serial_number(serial)
            .not_valid_before(max(now - _BACKDATE, issuer.not_valid_before_utc))
            .not_valid_after(min(now + timedelta(days=days), issuer.not_valid_after_utc))
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_key_usage(digital_signature=True), critical=True)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(_library_public(self._key.public)), critical=False
            )
        )
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        return builder.sign(_library_private(self._key), None).public_bytes(Encoding.PEM)

    def change_replica(self, epoch: int, change: bytes, *, until_ns: int) -> bytes:
        """The CA command that makes `epoch` advance to the next epoch with `change`, a digest of 32 bytes."""
        return sign_command(self._key, Domain(self.cluster, epoch), CaCommand.CHANGE_REPLICA, change, until_ns=until_ns)

    def appoint(self, epoch: int, administrators: bytes, *, until_ns: int) -> bytes:
        """The CA command that lets `administrators`, already encoded, decide in the CA's place from now on."""
        signed = sign_command(
            self._key, Domain(self.cluster, epoch), CaCommand.APPOINT, sha256(administrators), until_ns=until_ns
        )
        return signed + administrators

    @property
    def revocations(self) -> RevocationList | None:
        """The latest list that the CA signed; None before the first.  Raises InvalidCertificate or OSError."""
        return read_revocations(self._directory, self.der)

    def revoke(self, serials: Iterable[int], *, besides: RevocationList | None = None) -> RevocationList:
        """Add `serials` to the list and sign the list anew; a list that already has all the serials stays unchanged.

        `besides` is the cluster's own list, which the directory may have lost: the certificates on that list stay
        revoked.  Durable on return.  Raises ValueError when the list grows too long.
        """
        with locked(self._directory):  # two concurrent calls would drop each other's serials
            return self._revoke(serials, besides)

    def _revoke(self, serials: Iterable[int], besides: RevocationList | None) -> RevocationList:
        known = [each for each in (besides, self.revocations) if each is not None]
        latest = max(known, key=lambda each: each.number, default=None)  # of equals the cluster's
        entries = {entry.serial_number: entry for each in known for entry in x509.load_der_x509_crl(each.der)}
        now = datetime.now(UTC)
        for serial in serials:
            if serial not in entries:
                builder = x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(now)
                entries[serial] = builder.build()
        if latest is not None and latest.serials == entries.keys():
            signed = latest.der
        else:
            signed = self._sign_revocations(1 + (latest.number if latest else 0), entries.values(), now)
        if len(signed) > REVOCATIONS_BYTES_MAX:
            raise ValueError(f"{len(entries)} revoked certificates are more than replicas take: make a new cluster")
        replace(self._directory / REVOCATIONS_FILE, signed, mode=0o644)
        return verify_revocations(signed, self.der)

    def _sign_revocations(self, number: int, entries: Iterable[x509.RevokedCertificate], now: datetime) -> bytes:
        builder = (
            x509.CertificateRevocationListBuilder()
            .issuer_name(self.certificate.subject)
            .last_update(now)
            .next_update(self.certificate.not_valid_after_utc)  # mandatory; replicas ignore the dates
            .add_extension(x509.CRLNumber(number), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(_library_public(self._key.public)), critical=False
            )
        )
        for entry in entries:
            builder = builder.add_revoked_certificate(entry)
        return builder.sign(_library_private(self._key), None).public_bytes(Encoding.DER)


def read_issued(directory: Path) -> Iterator[tuple[Path, Certificate]]:
    """Every certificate that the CA in `directory` issued, with the path.  Raises InvalidCertificate or OSError."""
    for path in sorted((directory / ISSUED).glob("*.crt")):
        try:
            certificate = Certificate.from_pem(path.read_bytes())
        except InvalidCertificate as error:
            raise InvalidCertificate(f"{path}: {error}") from error
        yield path, certificate


def read_revocations(directory: Path, ca_der: bytes) -> RevocationList | None:
    """The latest list that the CA in `directory` signed, read without its key; None before the first.

    Raises InvalidCertificate or OSError.
    """
    path = directory / REVOCATIONS_FILE
    return verify_revocations(path.read_bytes(), ca_der) if path.exists() else None


def _self_signed(key: PrivateKey, cluster: str, *, not_before: datetime) -> x509.Certificate:
    public = _library_public(key.public)
    name = _name(cluster, unit="ca")
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(not_before)
        .not_valid_after(datetime.now(UTC) + timedelta(days=AUTHORITY_DAYS))
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(key_cert_sign=True, crl_sign=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
        .sign(_library_private(key), None)
    )


def _name(common_name: str, *, unit: str) -> x509.Name:
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, ORGANIZATION),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, unit),
            x509.NameAttribute(NameOID.COMMON_NAME, common_name),
        ]
    )


def host_name(host: str) -> x509.GeneralName:
    """A host as named in certificates: an IP address or a DNS name.  Raises ValueError."""
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        if not host or not host.isascii() or any(character in host for character in " /:@[]"):
            raise ValueError(f"{host!r} is no host name or address") from None
        return x509.DNSName(host)


def _key_usage(
    *, digital_signature: bool = False, key_cert_sign: bool = False, crl_sign: bool = False
) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=digital_signature,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=key_cert_sign,
        crl_sign=crl_sign,
        encipher_only=False,
        decipher_only=False,
    )


def _library_public(public: PublicKey) -> Ed25519PublicKey:
    return Ed25519PublicKey.from_public_bytes(public.raw)


def _library_private(key: PrivateKey) -> Ed25519PrivateKey:
    loaded = load_pem_private_key(key.to_pem(), password=None)
    if not isinstance(loaded, Ed25519PrivateKey):
        raise TypeError("an Ed25519 key did not read back as one")
    return loaded
