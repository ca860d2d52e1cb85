"""Issues, lists, renews and revokes the certificates of a member's CA."""

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, Self, TypeVar

from bft.client.identity import CERTIFICATE_FILE, KEY_FILE
from bft.config import ClusterConfig, read_file
from bft.errors import ConfigurationError, EnvironmentFailure, InvalidArgument
from bft.ops.directory import CA_DIRECTORY, CLIENTS, OLD_CA_DIRECTORY, REPLICA_CERTIFICATE
from bft_crypto.ca import (
    LEAF_DAYS,
    CertificateAuthority,
    read_gateway_certificates,
    read_issued,
    read_public,
    read_revocations,
)
from bft_crypto.certificates import Certificate, InvalidCertificate, Role, Subject, verify_issued
from bft_crypto.digests import sha256
from bft_crypto.files import replace
from bft_crypto.keys import InvalidKey, PrivateKey, PublicKey
from bft_crypto.names import is_name, prefix_of
from bft_crypto.revocation import RevocationList, verify_revocations

_Key = TypeVar("_Key")
SOON_NS: Final = 30 * 86_400 * 10**9  # so long before an expiry the warnings begin
_SERIAL_BITS: Final = 159  # RFC 5280 §4.1.2.2
_NOT_REVOKED: Final = "a replica's key is pinned: `bft cluster reconfigure --replace` puts a new one in its place"


class CertificateRegistry:
    """A CA in a member's directory, and everything that it has signed."""

    def __init__(self, directory: Path, place: str = CA_DIRECTORY) -> None:
        """Raises InvalidKey, InvalidCertificate or EnvironmentFailure."""
        self._directory = directory
        self._place = directory / place
        try:
            self.authority = CertificateAuthority.load(self._place)
        except FileNotFoundError as error:
            raise EnvironmentFailure(f"{error.filename}: no such file; do this where the CA's key is kept") from error

    @classmethod
    @contextmanager
    def open(cls, directory: Path) -> Iterator[Self]:
        """Raises ConfigurationError for keys and certificates that cannot be used, also from within the block."""
        with unusable_is_misconfigured():
            yield cls(directory)

    def short_name(self, name: str) -> str:
        """The name without the member's prefix, which people may give or leave out.  Raises InvalidArgument."""
        member = self.authority.member
        short = name.removeprefix(prefix_of(member))
        if "/" in short:
            raise InvalidArgument(f"{name}: the CA of {member} certifies only the names of {member}")
        try:
            return Subject.of(member, Role.CLIENT, short).short_name
        except InvalidCertificate as error:
            raise InvalidArgument(str(error)) from error

    def certify(self, name: str, role: Role, public_key: Path, *, days: int) -> Path:
        """Write DIR/NAME.crt for a key that stays with the owner. Raises ConfigurationError or EnvironmentFailure."""
        public = read_public_key(public_key, PublicKey.from_pem)
        path = self._directory / f"{name}.crt"
        replace(path, self.authority.issue_client(name, public, role, days=days), mode=0o644)
        return path

    def renew(self, name: str, *, days: int | None) -> tuple[Path, str]:
        """Renew the certificate of a client; returns the file and the expiry.

        The new certificate replaces the old file.  If that file went to another machine, the new one is DIR/NAME.crt.
        """
        path = self._directory / CLIENTS / name / CERTIFICATE_FILE
        old = _read(path) if path.exists() else max(self._of(name), key=lambda each: each.not_before, default=None)
        if old is None and name.startswith("replica-"):
            raise InvalidArgument(f"{name}: a replica's certificate never expires, and so is not renewed")
        if old is None:
            raise unknown_client(name)
        verify_issued(old.der, [self.authority.public])  # only a key that the CA certified before is certified again
        if old.serial in _serials(self.authority.revocations):
            raise ConfigurationError(f"{name} is revoked: `bft ca issue DIR {name}` makes a new key and certificate")
        self.authority.keep(old.pem, old.serial)  # the CA may lack a copy of the old certificate
        path = path if path.exists() else self._directory / f"{name}.crt"
        replace(path, self.issue_again(old, days=days or LEAF_DAYS), mode=0o644)
        return path, _date(_read(path).not_after)

    def issue_again(self, old: Certificate, *, days: int) -> bytes:
        """A new certificate for the same name, role and key."""
        subject = old.subject_identity
        if subject.role is Role.REPLICA:
            return self.authority.issue_replica(old.public_key)
        return self.authority.issue_client(subject.short_name, old.public_key, subject.role, days=days)

    def certificates(self) -> Iterator[tuple[Path, Certificate]]:
        """Every certificate of this CA, once: the holder's file if it is here, otherwise the CA's copy."""
        seen: set[int] = set()
        for path, certificate in (*held_certificates(self._directory), *read_issued(self._place)):
            with suppress(InvalidCertificate):
                if certificate.serial not in seen:
                    seen.add(certificate.serial)
                    yield path, verify_issued(certificate.der, [self.authority.public])

    def _of(self, name: str) -> list[Certificate]:
        found = [(each, each.subject_identity) for _, each in self.certificates()]
        return [each for each, subject in found if subject.short_name == name and subject.role is not Role.REPLICA]

    def find(self, names: Iterable[str], serials: Iterable[str]) -> dict[int, Subject | None]:
        """The holders by serial number, of all certificates that were ever issued to `names`, and of the `serials`."""
        on_file = {each.serial: each.subject_identity for _, each in self.certificates()}
        found = {each.serial: each.subject_identity for name in names for each in self._of(self.short_name(name))}
        asked = {serial: on_file.get(serial) for serial in map(_serial, serials)}
        if any(subject is not None and subject.role is Role.REPLICA for subject in asked.values()):
            raise InvalidArgument(_NOT_REVOKED)
        return {**found, **asked}

    def revoke(self, serials: Iterable[int], *, besides: bytes = b"") -> RevocationList:
        """Sign a revocation list that adds `serials`, and the entries of the list `besides`."""
        held = verify_revocations(besides, self.authority.public) if besides else None
        try:
            return self.authority.revoke(serials, besides=held)
        except ValueError as error:
            raise ConfigurationError(str(error)) from error


def read_public_key(path: Path, read: Callable[[bytes], _Key]) -> _Key:
    """The key in the file of --public-key.  Raises ConfigurationError or EnvironmentFailure."""
    try:
        return read(read_file(path))
    except InvalidKey as error:
        raise ConfigurationError(f"{path}: {error}: `openssl pkey -in client.key -pubout` prints one") from error


def unknown_client(name: str) -> InvalidArgument | EnvironmentFailure:
    """The error for a name to which no CA here issued a certificate."""
    if name.startswith("replica-"):
        return InvalidArgument(f"{name}: {_NOT_REVOKED}")
    return EnvironmentFailure(f"{name}: no client of this CA; `bft ca show` lists them")


def add_identity(directory: Path, authority: CertificateAuthority, name: str, role: Role, *, days: int) -> Path:
    """Make a client's key and certificate in `directory`; `name` is without the member's prefix.

    Raises EnvironmentFailure if the directory exists, unless the certificate there is revoked and therefore useless.
    """
    if not is_name(name):
        raise ConfigurationError(f'"{name}" can be no name: use 1 to 64 of A-Z a-z 0-9 . _ -')
    if directory.exists():
        if not (directory / CERTIFICATE_FILE).exists():  # an earlier command may have been interrupted
            raise EnvironmentFailure(f"{directory} exists without client.crt: name another, or remove it")
        if _read(directory / CERTIFICATE_FILE).serial not in _serials(authority.revocations):
            raise EnvironmentFailure(
                f"{directory} exists and is never overwritten: `bft ca renew DIR {name}` gives its key a new "
                f"certificate, `bft ca revoke DIR {name}` revokes the certificate"
            )
    key = PrivateKey.generate()
    certificate = authority.issue_client(name, key.public, role, days=days)  # first, because a passphrase may be wrong
    directory.mkdir(parents=True, mode=0o700, exist_ok=True)
    replace(directory / KEY_FILE, key.to_pem(), mode=0o600)
    # The certificate comes last: until then the old, revoked certificate stays, so that the command can be repeated.
    replace(directory / CERTIFICATE_FILE, certificate, mode=0o644)
    return directory


def listed(directory: Path, cluster: ClusterConfig) -> Iterator[dict[str, Any]]:
    """The members' CAs, then every certificate in the directory: the holder's file, or otherwise the CA's copy."""
    places = [place for place in (directory / CA_DIRECTORY, directory / OLD_CA_DIRECTORY) if place.is_dir()]
    with unusable_is_misconfigured():
        for authority in cluster.authorities:
            yield {
                "identity": f"CA of {authority.member}",
                "public_key": authority.public_raw.hex(),
                "serial": None,
                "not_after": None,
                "status": "valid",
                "sha256": sha256(authority.der).hex(),
                "file": None,
            }
        revoked = {serial for place in places for serial in _serials(read_revocations(place, read_public(place)))}
        found: dict[int, tuple[Path, Certificate]] = {}
        for path, certificate in (
            *held_certificates(directory),
            *[each for place in places for each in read_issued(place)],
        ):
            found.setdefault(certificate.serial, (path, certificate))
        for path, certificate in found.values():
            subject = certificate.subject_identity
            number = cluster.replica_of(certificate)
            is_replica = subject.role is Role.REPLICA
            yield {
                "identity": f"{subject.role} {subject.name if number is None else number}",
                "public_key": certificate.public_key.hex(),
                "serial": f"{certificate.serial:x}",
                "not_after": None if is_replica else _date(certificate.not_after),
                "status": "revoked" if certificate.serial in revoked else _status(certificate, cluster),
                "sha256": certificate.fingerprint.hex(),
                "file": str(path),
            }
        for path, other in [each for place in places for each in read_gateway_certificates(place)]:
            yield {
                "identity": f"{'gateway' if other.hosts else 'caller'} {other.label}",
                "public_key": sha256(other.raw_key).hex(),  # all keys of a curve begin alike
                "serial": f"{other.serial:x}",
                "not_after": _date(other.not_after),
                "status": _time_left(other.not_after),
                "sha256": sha256(other.der).hex(),
                "file": str(path),
            }


def held_certificates(directory: Path) -> Iterator[tuple[Path, Certificate]]:
    """The certificates of the replicas and clients whose files are in the directory."""
    for pattern in (f"replica-*/{REPLICA_CERTIFICATE}", f"{CLIENTS}/*/{CERTIFICATE_FILE}"):
        yield from ((path, _read(path)) for path in sorted(directory.glob(pattern)))


def _read(path: Path) -> Certificate:
    try:
        return Certificate.from_pem(path.read_bytes())
    except InvalidCertificate as error:
        raise ConfigurationError(f"{path}: {error}") from error


def _serial(text: str) -> int:
    """Parse a serial number, also in the form that `openssl` prints."""
    try:
        serial = int(text.replace(":", ""), 16)
    except ValueError:
        serial = 0
    if not 0 < serial < 1 << _SERIAL_BITS:
        raise InvalidArgument(f"--serial {text}: no serial number, which is hexadecimal")
    return serial


def _serials(revocations: RevocationList | None) -> frozenset[int]:
    return frozenset() if revocations is None else revocations.serials


def _status(certificate: Certificate, cluster: ClusterConfig) -> str:
    try:
        verify_issued(certificate.der, cluster.authorities)
    except InvalidCertificate:
        return "of no member's CA"
    if certificate.subject_identity.role is Role.REPLICA and cluster.replica_of(certificate) is None:
        return "not in the cluster"
    return _time_left(certificate.not_after)


def _time_left(not_after: int) -> str:
    left_ns = not_after - time.time_ns()
    return "expired" if left_ns < 0 else "expires soon" if left_ns < SOON_NS else "valid"


def _date(moment_ns: int) -> str:
    return datetime.fromtimestamp(moment_ns // 10**9, UTC).isoformat()


@contextmanager
def unusable_is_misconfigured() -> Iterator[None]:
    """Report keys and certificates that cannot be used as wrong settings."""
    try:
        yield
    except (InvalidKey, InvalidCertificate) as error:
        raise ConfigurationError(str(error)) from error
