"""Issues, lists, renews and revokes the certificates of a member's CA."""

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path
from typing import Any, Final, Self

from bft.client.identity import CERTIFICATE_FILE, KEY_FILE, ClientIdentity, identity_directory, load_identity
from bft.common.config import ClusterConfig
from bft.common.input_files import read_text
from bft.common.quantities import time_text
from bft.errors import ConfigurationError, EnvironmentFailure, InvalidArgument
from bft.ops.directory import CA_DIRECTORY, CA_FILE, CLIENTS, OLD_CA_DIRECTORY, REPLICA_CERTIFICATE
from bft.storage.scratch import contents_of
from bft_crypto.ca import (
    BACKDATE,
    LEAF_DAYS,
    CertificateAuthority,
    never_expires,
    read_gateway_certificates,
    read_issued,
    read_public,
    read_revoked,
)
from bft_crypto.certificates import Certificate, InvalidCertificate, Role, Subject, verify_issued
from bft_crypto.compaction import ListIsFull
from bft_crypto.digests import sha256
from bft_crypto.files import replace
from bft_crypto.keys import InvalidKey, PrivateKey, PublicKey
from bft_crypto.names import is_name, prefix_of
from bft_crypto.revocation import RevocationList, verify_revocations

SOON_NS: Final = 30 * 86_400 * 10**9  # warnings begin this long before a certificate expires
_SERIAL_BITS: Final = 159  # RFC 5280 §4.1.2.2
_NOT_REVOKED: Final = (
    "a replica's key is pinned and cannot be revoked; replace the replica with `bft cluster reconfigure --replace`"
)


class CertificateRegistry:
    """A CA in a member's directory, and everything that it has signed."""

    def __init__(self, directory: Path, place: str = CA_DIRECTORY) -> None:
        """Load the CA from `directory / place`.  Raises InvalidKey, InvalidCertificate or EnvironmentFailure."""
        self._directory = directory
        self._place = directory / place
        try:
            self.authority = CertificateAuthority.load(self._place)
        except FileNotFoundError as error:
            raise EnvironmentFailure(
                f"{error.filename}: no such file; run this command on the machine that has the CA's key"
            ) from error

    @classmethod
    @contextmanager
    def open(cls, directory: Path) -> Iterator[Self]:
        """Open the registry.  Unusable keys and certificates raise ConfigurationError, even inside the block."""
        with unusable_is_misconfigured():
            yield cls(directory)

    def short_name(self, name: str) -> str:
        """Remove the optional member prefix from a client's name.  Raises InvalidArgument if the name is invalid."""
        member = self.authority.member
        short = name.removeprefix(prefix_of(member))
        if "/" in short:
            raise InvalidArgument(f"cannot certify {name}: the CA of {member} only certifies names of {member}")
        try:
            return Subject.of(member, Role.CLIENT, short).short_name
        except InvalidCertificate as error:
            raise InvalidArgument(str(error)) from error

    def renew(self, name: str, *, days: int | None) -> tuple[Path, str | None]:
        """Renew a client's certificate, and return the path of the new file and its expiry date, if it has one.

        The new certificate replaces the old file.  If that file was moved to another machine, the new certificate is
        written to DIR/NAME.crt.  Without `days`, it has no end if the old one had none or the key is beside the CA's.
        """
        path = self._directory / CLIENTS / name / CERTIFICATE_FILE
        old = _read(path) if path.exists() else max(self._of(name), key=lambda each: each.not_before, default=None)
        if old is None and name.startswith("replica-"):
            raise InvalidArgument(f"cannot renew {name}: a replica's certificate never expires")
        if old is None:
            raise unknown_client(name)
        verify_issued(old.der, [self.authority.public])  # only a key that the CA certified before is certified again
        if old.serial in self.authority.revoked:
            raise ConfigurationError(
                f"{name} is revoked and cannot be renewed; create a new key and certificate with "
                f"`bft ca issue DIR {name}`"
            )
        self.authority.keep(old.pem, old.serial)  # the CA may not have a copy of the old certificate
        if days is None and not (never_expires(old) or path.with_name(KEY_FILE).exists()):
            days = LEAF_DAYS
        path = path if path.exists() else _to_hand_over(self._directory, name)
        replace(path, self.issue_again(old, days=days), mode=0o644)
        return path, None if days is None else time_text(_read(path).not_after)

    def issue_again(self, old: Certificate, *, days: int | None) -> bytes:
        """Issue a new certificate with the same name, role and key as `old`."""
        subject = old.subject_identity
        if subject.role is Role.REPLICA:
            return self.authority.issue_replica(old.public_key)
        return self.authority.issue_client(subject.short_name, old.public_key, subject.role, days=days)

    def certificates(self) -> Iterator[tuple[Path, Certificate]]:
        """Yield each certificate of this CA once, from the holder's file if present and otherwise the CA's copy."""
        seen: set[int] = set()
        for path, certificate in (*held_certificates(self._directory), *read_issued(self._place)):
            with suppress(InvalidCertificate):
                if certificate.serial not in seen:
                    seen.add(certificate.serial)
                    yield path, verify_issued(certificate.der, [self.authority.public])

    @cached_property
    def issued(self) -> list[Certificate]:
        """The result of `certificates` when it was first needed.  Reading a year of hourly renewals takes seconds."""
        return [each for _, each in self.certificates()]

    def _of(self, name: str) -> list[Certificate]:
        found = [(each, each.subject_identity) for _, each in self.certificates()]
        return [each for each, subject in found if subject.short_name == name and subject.role is not Role.REPLICA]

    def find(
        self, names: Iterable[str], serials: Iterable[str], issued_before: datetime | None = None
    ) -> dict[int, Subject | None]:
        """Map serial numbers to holders, for the given `serials` and all certificates ever issued to `names`.

        `issued_before` adds all older certificates, except those of administrators and replicas.
        """
        on_file = {each.serial: each.subject_identity for each in self.issued}
        short_names = set(map(self.short_name, names))
        end_ns = 0 if issued_before is None else int(issued_before.timestamp() - BACKDATE.total_seconds()) * 10**9
        found = {}
        for each in self.issued:
            subject = each.subject_identity
            is_named = subject.role is not Role.REPLICA and subject.short_name in short_names
            is_old = subject.role is Role.CLIENT and each.not_before < end_ns
            if is_named or is_old:
                found[each.serial] = subject
        asked = {serial: on_file.get(serial) for serial in map(_serial, serials)}
        if any(subject is not None and subject.role is Role.REPLICA for subject in asked.values()):
            raise InvalidArgument(_NOT_REVOKED)
        return {**found, **asked}

    def revoke(
        self,
        serials: Iterable[int],
        *,
        banned: Iterable[str] = (),
        issued_before: datetime | None = None,
        besides: bytes = b"",
    ) -> RevocationList:
        """Sign a list that adds `serials`, cutoffs for names and older clients, and the entries of `besides`."""
        names = {prefix_of(self.authority.member) + self.short_name(name) for name in banned}
        held = verify_revocations(besides, self.authority.public) if besides else None
        try:
            return self.authority.revoke(
                serials, names=names, issued_before=issued_before, besides=held, issued=self.issued
            )
        except ListIsFull as error:
            raise ConfigurationError(
                f"{error}; renew the certificates of all clients that stay, and then run this command again with "
                f"--issued-before {_date(time.time_ns())}, or after a complete rotation of the CA"
            ) from error
        except ValueError as error:
            raise ConfigurationError(str(error)) from error


def issue_client(
    directory: Path, name: str, role: Role, *, days: int | None, out: Path | None = None, public_key: Path | None = None
) -> tuple[str, list[Path]]:
    """Create a client's key and certificate in `out`, and return its full name and the files.  Raises BftError.

    With `public_key`, the private key stays with its owner, and only DIR/NAME.crt is written.  Without `days`, the
    certificate expires only if its key is not created in DIR/clients, beside the CA's key.
    """
    if days is None and (out or public_key):
        days = LEAF_DAYS
    with CertificateRegistry.open(directory) as registry:
        name = registry.short_name(name)
        if public_key is None:
            made = add_identity(out or directory / CLIENTS / name, registry.authority, name, role, days=days)
            files = [made / CERTIFICATE_FILE, made / KEY_FILE]
        else:
            public = read_public_key(public_key, PublicKey.from_pem)
            files = [_to_hand_over(directory, name)]
            replace(files[0], registry.authority.issue_client(name, public, role, days=days), mode=0o644)
        return prefix_of(registry.authority.member) + name, files


def _to_hand_over(directory: Path, name: str) -> Path:
    """Return the file for the certificate of a client whose key is elsewhere.  Raises InvalidArgument."""
    path = directory / f"{name}.crt"
    if path.name == CA_FILE:
        raise InvalidArgument(f"the certificate of {name} would replace {path}: give the client another name")
    return path


def load_administrator(directory: Path, identity: str) -> ClientIdentity:
    """Load an identity of a member's directory that must have an admin certificate.  Raises BftError."""
    who = load_identity(identity_directory(directory, identity))
    if who.subject.role is not Role.ADMIN:
        raise ConfigurationError(
            f"{identity} is not an administrator; specify an administrator with --as, or omit the option"
        )
    return who


def read_public_key[Key](path: Path, read: Callable[[bytes], Key]) -> Key:
    """Read the key from the file given with --public-key.  Raises ConfigurationError or EnvironmentFailure."""
    try:
        return read(read_text(path).encode())
    except InvalidKey as error:
        raise ConfigurationError(
            f"{path}: {error}; you can print a public key with `openssl pkey -in client.key -pubout`"
        ) from error


def unknown_client(name: str, advice: str = "") -> InvalidArgument | EnvironmentFailure:
    """Return the error for a name to which no local CA has issued a certificate."""
    if name.startswith("replica-"):
        return InvalidArgument(f"{name}: {_NOT_REVOKED}")
    return EnvironmentFailure(f"{name} is not a client of this CA; list the clients with `bft ca show`{advice}")


def add_identity(directory: Path, authority: CertificateAuthority, name: str, role: Role, *, days: int | None) -> Path:
    """Create a client's key and certificate in `directory`.  `name` must not include the member's prefix.

    Raises EnvironmentFailure if the directory has files, unless its certificate is revoked and therefore useless.
    """
    if not is_name(name):
        raise ConfigurationError(f'invalid name "{name}": expected 1 to 64 characters from A-Z a-z 0-9 . _ -')
    if contents_of(directory):
        if not (directory / CERTIFICATE_FILE).exists():  # an earlier command may have been interrupted
            raise EnvironmentFailure(
                f"{directory} already exists but contains no client.crt; choose another name, or remove the directory"
            )
        if _read(directory / CERTIFICATE_FILE).serial not in authority.revoked:
            raise EnvironmentFailure(
                f"{directory} already exists and will not be overwritten; renew its certificate with "
                f"`bft ca renew DIR {name}`, or revoke it with `bft ca revoke DIR {name}`"
            )
    key = PrivateKey.generate()
    certificate = authority.issue_client(name, key.public, role, days=days)  # first, because a passphrase may be wrong
    directory.mkdir(parents=True, mode=0o700, exist_ok=True)
    replace(directory / KEY_FILE, key.to_pem(), mode=0o600)
    # The certificate comes last: until then the old, revoked certificate stays, so that the command can be repeated.
    replace(directory / CERTIFICATE_FILE, certificate, mode=0o644)
    return directory


def listed(directory: Path, cluster: ClusterConfig) -> Iterator[dict[str, Any]]:
    """Yield a row for each member's CA, followed by a row for each certificate in the directory.

    A row refers to the holder's file if it is present, and otherwise to the CA's copy.
    """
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
        revoked = {serial for place in places for serial in read_revoked(place, read_public(place))}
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
            kind = "gateway" if other.hosts else "caller"
            yield {
                "identity": f"{kind} {other.label}",
                "public_key": sha256(other.raw_key).hex(),  # all keys of a curve share a prefix
                "serial": f"{other.serial:x}",
                "not_after": _date(other.not_after),
                "status": _time_left(other.not_after),
                "sha256": sha256(other.der).hex(),
                "file": str(path),
            }


def held_certificates(directory: Path) -> Iterator[tuple[Path, Certificate]]:
    """Yield the certificates of the replicas and clients whose files are in the directory."""
    for pattern in (f"replica-*/{REPLICA_CERTIFICATE}", f"{CLIENTS}/*/{CERTIFICATE_FILE}"):
        yield from ((path, _read(path)) for path in sorted(directory.glob(pattern)))


def _read(path: Path) -> Certificate:
    with unusable_is_misconfigured():
        return Certificate.load(path)


def _serial(text: str) -> int:
    """Parse a hexadecimal serial number.  The colon-separated form that `openssl` prints is also accepted."""
    try:
        serial = int(text.replace(":", ""), 16)
    except ValueError:
        serial = 0
    if not 0 < serial < 1 << _SERIAL_BITS:
        raise InvalidArgument(f"invalid value '{text}' for --serial: expected a hexadecimal serial number")
    return serial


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
    if left_ns < 0:
        return "expired"
    if left_ns < SOON_NS:
        return "expires soon"
    return "valid"


def _date(moment_ns: int) -> str:
    return datetime.fromtimestamp(moment_ns // 10**9, UTC).isoformat()


@contextmanager
def unusable_is_misconfigured() -> Iterator[None]:
    """Convert errors about unusable keys and certificates into ConfigurationError."""
    try:
        yield
    except (InvalidKey, InvalidCertificate) as error:
        raise ConfigurationError(str(error)) from error
