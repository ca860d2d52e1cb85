"""A member's certificate authority: a single Ed25519 key, stored in a directory away from the replicas."""

import ipaddress
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from hashlib import sha512
from pathlib import Path
from typing import NamedTuple, Self

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from bft_crypto.asn1 import ORGANIZATION
from bft_crypto.certificates import (
    Authority,
    Certificate,
    InvalidCertificate,
    Role,
    Subject,
    der_of_pem,
    read_authority,
    read_pem,
)
from bft_crypto.compaction import Issued, ListPlanner, revoked_among
from bft_crypto.cutoffs import EXPIRED, FOR_EVER, NO_END, OLDEST, Cutoffs, Holder, Validity, encode_cutoff
from bft_crypto.files import locked, replace, write_new
from bft_crypto.gateway_certificates import GatewayCertificate, GatewayKey
from bft_crypto.key_files import Protection, create_key, library_key, open_key
from bft_crypto.keys import InvalidKey, PublicKey, SigningKey
from bft_crypto.names import is_member_name
from bft_crypto.pkcs11_keys import no_keys_left_on_failure
from bft_crypto.revocation import ENTRIES_MAX, RevocationList, verify_revocations

KEY_FILE = "ca.key"
CERTIFICATE_FILE = "ca.crt"
REVOCATIONS_FILE = "revoked.crl"
SERIALS_FILE = "revoked.txt"  # the serial numbers of the revoked certificates, once the list no longer has them all
ISSUED = "issued"  # a copy of every certificate, by serial number, so that a lost one can still be revoked
GATEWAYS = "gateways"  # the latest certificate of each gateway, and of each caller of a gateway
GATEWAY_CA_FILE = "gateway-ca.crt"
LEAF_DAYS = 825

# RFC 5280 §4.1.2.5. The members pin the keys of CAs and replicas, so an expiry date would protect nothing and would
# stop all replicas on the same day. Nor does it protect a key that lies beside the CA's key.
_NEVER = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
BACKDATE = timedelta(hours=1)  # so that hosts with a slow clock can use a new certificate
# A name's ban ends this long before it is signed, so that the name's next certificate is valid at once. Certificates
# are backdated by far more, so the ban still covers those from a copy of the CA whose clock is ahead.
BAN_BACKDATE = timedelta(minutes=1)
_BOTH_WAYS = (ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH)
_CLIENT_ONLY = (ExtendedKeyUsageOID.CLIENT_AUTH,)
# The signature of this string is a secret. Everything else that a CA signs is either DER, which begins with 0x30, or
# begins with the tag from `signatures`.
_GATEWAY_CA_SEED = b"bft-gateway-ca-seed-v1\0"
_P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551

type _Key = Ed25519PrivateKey | ec.EllipticCurvePrivateKey


class _Issuer(NamedTuple):
    certificate: x509.Certificate
    key: _Key


@dataclass(frozen=True, slots=True)
class CertificateAuthority:
    """Issues a member's certificates. Use `create` or `load` to get an instance.

    Any method that signs may raise InvalidKey; see `key_files`.
    """

    public: Authority
    certificate: x509.Certificate
    _key: SigningKey
    _directory: Path

    @classmethod
    def create(cls, directory: Path, member: str, protection: Protection | None = None) -> Self:
        """Create a CA for `member`, writing ca.key and ca.crt to `directory`.

        Raises FileExistsError instead of overwriting an existing CA, and ValueError if the member name is invalid.
        """
        if not is_member_name(member):
            raise ValueError(
                f"invalid member name {member!r}: expected 1 to 32 lower-case letters, digits or hyphens, starting "
                "with a letter"
            )
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        certificate_path = directory / CERTIFICATE_FILE
        if certificate_path.exists():
            raise FileExistsError(f"{certificate_path} already exists: refusing to overwrite a CA")
        with no_keys_left_on_failure():
            key = create_key(directory / KEY_FILE, protection or Protection())
            certificate = _self_signed(key, member)
            write_new(certificate_path, certificate.public_bytes(Encoding.PEM), mode=0o644)
        return cls(read_public(directory), certificate, key, directory)

    @classmethod
    def load(cls, directory: Path) -> Self:
        """Load an existing CA from `directory`. Raises InvalidKey, InvalidCertificate or OSError."""
        key = open_key(directory / KEY_FILE)
        public = read_public(directory)
        path = directory / CERTIFICATE_FILE
        certificate = x509.load_der_x509_certificate(public.der)
        if public.public_raw != key.public.raw:
            raise InvalidCertificate(f"{path} does not match the private key in {KEY_FILE}")
        now = datetime.now(UTC)
        if now < certificate.not_valid_before_utc:
            raise InvalidCertificate(f"the clock is wrong: it shows {now.date()}, which is before {path} was created")
        return cls(public, certificate, key, directory)

    @property
    def member(self) -> str:
        return self.public.member

    @property
    def pem(self) -> bytes:
        """The CA's own certificate as PEM."""
        return self.certificate.public_bytes(Encoding.PEM)

    @property
    def gateway_pem(self) -> bytes:
        """The certificate that clients of this member's gateways should trust, as PEM. Computing it uses the CA key."""
        return self._gateway_issuer().certificate.public_bytes(Encoding.PEM)

    @property
    def _issuer(self) -> _Issuer:
        return _Issuer(self.certificate, library_key(self._key))

    def _gateway_issuer(self) -> _Issuer:
        """Derive a second CA with a P-256 key, for libraries that cannot verify Ed25519.

        The key is derived from a signature by the member's CA, which is deterministic (RFC 8032 §5.1.6). It is never
        stored in a file, and can only be obtained by signing with the member's CA.  FIPS 186-5 §A.2.1
        """
        signature = self._key.sign(_GATEWAY_CA_SEED)
        if self._key.sign(_GATEWAY_CA_SEED) != signature:
            raise InvalidKey(
                "the token's signatures are not deterministic, as RFC 8032 requires: certify the gateway with your "
                "own CA instead"
            )
        seed = int.from_bytes(sha512(signature).digest())
        key = ec.derive_private_key(seed % (_P256_ORDER - 1) + 1, ec.SECP256R1())
        name = _name(f"{self.member} {self._key.public.hex()[:8]}", unit="gateway ca")
        return _Issuer(_root(key, name, self.certificate.not_valid_before_utc), key)

    def issue_replica(self, public: PublicKey, hosts: Sequence[str] = ()) -> bytes:
        """Issue a PEM certificate that lets a replica act as both server and client.

        `hosts` are included for the benefit of programs that check host names.
        """
        return self._issue_holder(Subject.of(self.member, Role.REPLICA, public.hex()[:8]), public, hosts, None)

    def issue_client(
        self, name: str, public: PublicKey, role: Role = Role.CLIENT, *, days: int | None = LEAF_DAYS
    ) -> bytes:
        """Issue a PEM certificate for the client `name`, without the member prefix. Raises InvalidCertificate.

        If `days` is None, the certificate never expires.
        """
        return self._issue_holder(Subject.of(self.member, role, name), public, (), days)

    def _issue_holder(self, subject: Subject, public: PublicKey, hosts: Sequence[str], days: int | None) -> bytes:
        names = [x509.UniformResourceIdentifier(subject.uri), *map(host_name, dict.fromkeys(hosts))]
        usages = _BOTH_WAYS if subject.role is Role.REPLICA else _CLIENT_ONLY
        serial = x509.random_serial_number()
        name = _name(subject.name, unit=subject.role)
        holder = Holder(subject.name, public.raw, subject.role is Role.ADMIN)
        listed = self.revocations
        cutoffs = Cutoffs(listed.serials if listed else ())
        if cutoffs.cover(holder.key_scope, FOR_EVER):
            raise InvalidCertificate(f"this key of {subject.name} is revoked: create a new key")
        after_s = _latest_cutoff_s(cutoffs, holder)
        key = Ed25519PublicKey.from_public_bytes(public.raw)
        pem = _issue(self._issuer, name, serial, key, names, usages, days=days, after_s=after_s)
        self.keep(pem, serial)
        return pem

    def issue_gateway(self, name: str, hosts: Sequence[str], *, days: int) -> tuple[bytes, bytes]:
        """Generate a key for a gateway's port, and return the key and its certificate as PEM.

        The key uses P-256, because many libraries do not support Ed25519. See `certify_gateway` for the certificate.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        pem = self.certify_gateway(name, hosts, key.public_key(), days=days)
        return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), pem

    def certify_gateway(self, name: str, hosts: Sequence[str], public: GatewayKey, *, days: int) -> bytes:
        """Issue a PEM certificate for a gateway's port: a server certificate for `hosts`, or a client one if empty.

        A server certificate is verified with `gateway_pem`, whereas a client only presents its own certificate.
        Replicas reject both kinds. The CA keeps each holder's latest certificate, for CA rotation and expiry warnings.
        """
        usages = (ExtendedKeyUsageOID.SERVER_AUTH,) if hosts else _CLIENT_ONLY
        names = [host_name(host) for host in dict.fromkeys(hosts)]
        issuer = self._gateway_issuer() if hosts else self._issuer
        pem = _issue(issuer, _name(name, unit="gateway"), x509.random_serial_number(), public, names, usages, days=days)
        if hosts:  # a rotation needs this certificate even if the key has been lost by then
            replace(self._directory / GATEWAY_CA_FILE, issuer.certificate.public_bytes(Encoding.PEM), mode=0o644)
        (self._directory / GATEWAYS).mkdir(exist_ok=True)
        replace(self._directory / GATEWAYS / f"{GatewayCertificate.from_pem(pem).label}.crt", pem, mode=0o644)
        return pem

    def keep(self, pem: bytes, serial: int) -> None:
        """Durably store a copy of a certificate that this CA issued."""
        (self._directory / ISSUED).mkdir(exist_ok=True)
        replace(self._directory / ISSUED / f"{serial:x}.crt", pem, mode=0o644)

    @property
    def revocations(self) -> RevocationList | None:
        """The CA's latest revocation list, or None if it has not signed one. Raises InvalidCertificate or OSError."""
        return read_revocations(self._directory, self.public)

    @property
    def revoked(self) -> frozenset[int]:
        """The serial numbers that the CA has revoked. See `read_revoked`."""
        return read_revoked(self._directory, self.public)

    def revoke(
        self,
        serials: Iterable[int],
        *,
        names: Collection[str] = (),
        issued_before: datetime | None = None,
        besides: RevocationList | None = None,
        issued: Iterable[Certificate] = (),
    ) -> RevocationList:
        """Add `serials` to the revocation list, sign it and store it durably.

        The full `names`, and the clients that were `issued_before`, get cutoffs that also revoke certificates from
        other copies of the directory. Without them, a list that already revokes all the serials is left unchanged.
        `besides` is the cluster's copy of the list, which the directory may have lost; the certificates on it stay
        revoked. `issued` should be all certificates of this CA on file. Raises ListIsFull.
        """
        on_file = [Issued.of(each) for each in issued if each.subject_identity.role is not Role.REPLICA]
        with locked(self._directory):  # two concurrent calls would drop each other's serials
            known = [each for each in (besides, self.revocations) if each is not None]
            cutoffs = Cutoffs([entry for each in known for entry in each.serials])
            bans = set(_bans(names, [each.holder for each in on_file], cutoffs))
            if issued_before is not None:
                begun_s = int((issued_before - BACKDATE).timestamp()) - 1
                bans.add(encode_cutoff(OLDEST, Validity(max(begun_s, 1), NO_END)))
            return self._revoke(set(serials), bans, known, on_file)

    def _revoke(
        self, serials: set[int], bans: set[int], known: list[RevocationList], on_file: list[Issued]
    ) -> RevocationList:
        latest = max(known, key=lambda each: each.number, default=None)  # on a tie, the cluster's list wins
        listed = {entry.serial_number: entry for each in known for entry in x509.load_der_x509_crl(each.der)}
        now = datetime.now(UTC)
        revoked = serials | _read_serials(self._directory) | revoked_among(on_file, set(listed))
        planner = ListPlanner(on_file, revoked, now_s=int(now.timestamp()))
        previous = known[0].der if known else b""
        planned = planner.entries(set(listed), serials, previous=previous, entries_max=ENTRIES_MAX, bans=bans)
        if latest is not None and latest.serials == planned:
            signed = latest.der
        else:
            builder = x509.RevokedCertificateBuilder().revocation_date(now)
            entries = [listed.get(serial) or builder.serial_number(serial).build() for serial in sorted(planned)]
            signed = self._sign_revocations(1 + (latest.number if latest else 0), entries, now)
        verified = verify_revocations(signed, self.public)
        if not revoked <= planned:  # before the list, so that a crash loses none of the entries that it drops
            text = "".join([f"{serial:x}\n" for serial in sorted(revoked)])
            replace(self._directory / SERIALS_FILE, text.encode(), mode=0o644)
        replace(self._directory / REVOCATIONS_FILE, signed, mode=0o644)
        return verified

    def _sign_revocations(self, number: int, entries: Iterable[x509.RevokedCertificate], now: datetime) -> bytes:
        key = library_key(self._key)
        builder = (
            x509.CertificateRevocationListBuilder(revoked_certificates=list(entries))
            .issuer_name(self.certificate.subject)
            .last_update(now)
            .next_update(_NEVER)  # mandatory; replicas ignore the dates
            .add_extension(x509.CRLNumber(number), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), critical=False)
        )
        return builder.sign(key, None).public_bytes(Encoding.DER)


def _bans(names: Collection[str], on_file: Iterable[Holder], cutoffs: Cutoffs) -> Iterator[int]:
    """Yield the bans of the names until now, and of their keys on file for ever, so that no copy can renew them."""
    now_s = int((datetime.now(UTC) - BAN_BACKDATE).timestamp())
    for name in names:
        holder = Holder(name, b"", is_administrator=False)
        until_s = max(now_s, _latest_cutoff_s(cutoffs, holder) + 1)  # the name may just have been issued again
        yield encode_cutoff(holder.name_scope, Validity(until_s, NO_END))
    yield from [encode_cutoff(holder.key_scope, FOR_EVER) for holder in on_file if holder.name in names]


def _latest_cutoff_s(cutoffs: Cutoffs, holder: Holder) -> int:
    """Return the time after which the holder's next certificate must begin, so that no cutoff revokes it.

    A thief may have signed a cutoff in the future, which is ignored. That of a name may come from a fast clock.
    """
    now_s = datetime.now(UTC).timestamp()
    limits_s = {holder.scope: now_s, EXPIRED: now_s, OLDEST: now_s, holder.name_scope: now_s + BACKDATE.total_seconds()}
    times = {scope: cutoffs.by_scope[scope].not_before for scope in limits_s if scope in cutoffs.by_scope}
    return max([time_s for scope, time_s in times.items() if time_s <= limits_s[scope]], default=0)


def never_expires(certificate: Certificate) -> bool:
    """Return whether the certificate was issued without an end."""
    return certificate.not_after // 10**9 == _NEVER.timestamp()


def read_public(directory: Path) -> Authority:
    """Read the certificate of the CA in `directory`, without its key. Raises InvalidCertificate or OSError."""
    return read_authority(der_of_pem(read_pem(directory / CERTIFICATE_FILE)))


def read_issued(directory: Path) -> Iterator[tuple[Path, Certificate]]:
    """Yield the path and contents of every certificate that the CA issued. Raises InvalidCertificate or OSError."""
    return ((path, Certificate.load(path)) for path in sorted((directory / ISSUED).glob("*.crt")))


def read_gateway_certificates(directory: Path) -> Iterator[tuple[Path, GatewayCertificate]]:
    """Yield the path and latest certificate of each gateway and caller. Raises InvalidCertificate or OSError."""
    return ((path, GatewayCertificate.load(path)) for path in sorted((directory / GATEWAYS).glob("*.crt")))


def read_revocations(directory: Path, authority: Authority) -> RevocationList | None:
    """Read the latest revocation list of the CA in `directory` without using its key, or return None if it has none.

    Raises InvalidCertificate or OSError.
    """
    path = directory / REVOCATIONS_FILE
    return verify_revocations(path.read_bytes(), authority) if path.exists() else None


def read_revoked(directory: Path, authority: Authority) -> frozenset[int]:
    """Read the serial numbers that the CA has revoked, including those that its list covers only with a cutoff.

    Raises InvalidCertificate or OSError.
    """
    listed = read_revocations(directory, authority)
    return _read_serials(directory).union(listed.serials if listed else ())


def _read_serials(directory: Path) -> frozenset[int]:
    path = directory / SERIALS_FILE
    try:
        return frozenset([int(line, 16) for line in path.read_bytes().split()])
    except FileNotFoundError:
        return frozenset()
    except ValueError:
        raise InvalidCertificate(f"{path}: expected hexadecimal serial numbers; restore the file from a copy") from None


def _issue(
    issuer: _Issuer,
    subject: x509.Name,
    serial: int,
    public: GatewayKey,
    names: Sequence[x509.GeneralName],
    usages: Sequence[x509.ObjectIdentifier],
    *,
    days: int | None,
    after_s: int = 0,
) -> bytes:
    if days is not None and days < 1:
        raise ValueError(f"a certificate must be valid for at least one day, got {days}")
    earliest = datetime.fromtimestamp(after_s + 1, UTC)
    now = datetime.now(UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.certificate.subject)
        .public_key(public)
        .serial_number(serial)
        .not_valid_before(max(now - BACKDATE, earliest, issuer.certificate.not_valid_before_utc))
        .not_valid_after(_NEVER if days is None else now + timedelta(days=days))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(digital_signature=True), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key()), critical=False)
    )
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return _signed(builder, issuer.key).public_bytes(Encoding.PEM)


def _self_signed(key: SigningKey, member: str) -> x509.Certificate:
    return _root(library_key(key), _name(member, unit="ca"), datetime.now(UTC) - BACKDATE)


def _root(key: _Key, name: x509.Name, since: datetime) -> x509.Certificate:
    public = key.public_key()
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(since)
        .not_valid_after(_NEVER)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(key_cert_sign=True, crl_sign=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
    )
    return _signed(builder, key)


def _signed(builder: x509.CertificateBuilder, key: _Key) -> x509.Certificate:
    return builder.sign(key, None if isinstance(key, Ed25519PrivateKey) else SHA256())


def _name(common_name: str, *, unit: str) -> x509.Name:
    return x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, ORGANIZATION),
            x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, unit),
            x509.NameAttribute(NameOID.COMMON_NAME, common_name),
        ]
    )


def host_name(host: str) -> x509.GeneralName:
    """Convert a host to the form used in certificates: an IP address or a DNS name. Raises ValueError."""
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        if not host or not host.isascii() or any(character in host for character in " /:@[]"):
            raise ValueError(f"{host!r} is not a valid host name or IP address") from None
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
