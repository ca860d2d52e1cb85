"""Lists, renews and revokes the certificates in a cluster's directory."""

import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, Self

from bft.client.identity import CERTIFICATE_FILE, identity_directory, load_identity
from bft.errors import ConfigurationError, EnvironmentFailure, InvalidArgument
from bft.ops.directory import CA_DIRECTORY, CA_FILE, CLIENTS, ClusterDirectory
from bft_crypto.ca import AUTHORITY_DAYS, LEAF_DAYS, CertificateAuthority, read_issued, read_revocations
from bft_crypto.certificates import (
    Certificate,
    InvalidCertificate,
    Role,
    authority_of_pem,
    is_name,
    read_authority,
    verify_certificate,
)
from bft_crypto.digests import sha256
from bft_crypto.files import replace
from bft_crypto.keys import InvalidKey
from bft_crypto.revocation import RevocationList, verify_revocations

REPLICA_CERTIFICATE: Final = "replica.crt"
_SOON_NS: Final = 30 * 86_400 * 10**9
_APPOINTED: Final = "appointed"  # in the CA's directory: the admin command that appointed several administrators
_SERIAL_BITS: Final = 159  # RFC 5280 §4.1.2.2
_NOT_REVOKED: Final = "a replica's key is pinned: `bft cluster reconfigure --replace` puts a new one in its place"


class CertificateRegistry:
    """The CA in a cluster's directory, and everything that the CA signed."""

    def __init__(self, cluster: ClusterDirectory, authority: CertificateAuthority) -> None:
        self._cluster = cluster
        self.authority = authority

    @classmethod
    @contextmanager
    def open(cls, directory: Path, *, may_be_expired: bool = False) -> Iterator[Self]:
        """Raises ConfigurationError for keys and certificates that cannot be used, also from within the block."""
        cluster = ClusterDirectory.open(directory)
        with _unusable_is_misconfigured():
            try:
                authority = CertificateAuthority.load(directory / CA_DIRECTORY, may_be_expired=may_be_expired)
            except FileNotFoundError as error:
                raise EnvironmentFailure(
                    f"{error.filename}: no such file; do this where the CA's key is kept"
                ) from error
            if authority.cluster != cluster.config.cluster:
                raise ConfigurationError(
                    f"the CA in {directory} is of cluster {authority.cluster}, not {cluster.config.cluster}"
                )
            yield cls(cluster, authority)

    def renew_authority(self) -> str:
        """Renew the CA's certificate, also in the cluster's and replicas' directories; returns the expiry."""
        directory = self._cluster.directory
        self.authority = self.authority.renew()
        for path in (directory / CA_FILE, *directory.glob(f"replica-*/{CA_FILE}")):
            replace(path, self.authority.pem, mode=0o644)
        return _date(read_authority(self.authority.der).not_after)

    def renew(self, name: str, *, days: int | None) -> tuple[Path, str]:
        """Renew the certificate of a client or of `replica-N`; returns the file and the expiry.

        The new certificate replaces the old file.  If the old file went to another machine, the new file is
        DIR/NAME.crt.
        """
        directory = self._cluster.directory
        places = (directory / CLIENTS / name / CERTIFICATE_FILE, directory / name / REPLICA_CERTIFICATE)
        path = next((place for place in places if is_name(name) and place.exists()), directory / f"{name}.crt")
        old = _read(path) if path in places else self._latest(name)
        self._verify(old)  # only a key that the CA certified before is certified again
        if old.serial in _serials(self.authority.revocations):
            raise ConfigurationError(f"{name} is revoked: `bft ca issue DIR {name}` makes a new key and certificate")
        self.authority.keep(old.pem, old.serial)  # the CA may lack a copy of the old certificate
        replace(path, self._issue_again(old, days), mode=0o644)
        return path, _date(_read(path).not_after)

    def _latest(self, name: str) -> Certificate:
        """The CA's copy of the certificate that a client or `replica-N` got last.  Raises EnvironmentFailure."""
        replicas = {f"replica-{entry.id}": entry.public_key for entry in self._cluster.config.replicas}
        issued = [
            certificate
            for _, certificate in read_issued(self._cluster.directory / CA_DIRECTORY)
            if (
                certificate.public_key.raw == replicas.get(name)  # not that of an earlier epoch
                if certificate.subject_identity.role is Role.REPLICA
                else certificate.subject_identity.name == name
            )
        ]
        if not issued:
            raise EnvironmentFailure(f"{name}: no client and no replica of this cluster; `bft ca show` lists them")
        return max(issued, key=lambda certificate: certificate.not_before)

    def _issue_again(self, old: Certificate, days: int | None) -> bytes:
        subject, key = old.subject_identity, old.public_key
        if subject.role is Role.REPLICA:
            host = self._cluster.config.replicas[int(subject.name)].peer.host
            return self.authority.issue_replica(int(subject.name), key, [host], days=days or AUTHORITY_DAYS)
        issue = self.authority.issue_admin if subject.role is Role.ADMIN else self.authority.issue_client
        return issue(subject.name, key, days=days or LEAF_DAYS)

    def find(self, names: Iterable[str], serials: Iterable[str]) -> dict[int, str]:
        """The certificates to revoke, by serial number: all that were ever issued to `names`, and the `serials`."""
        issued = [certificate for _, certificate in read_issued(self._cluster.directory / CA_DIRECTORY)]
        found: dict[int, str] = {}
        for name in names:
            of_name = [
                c
                for c in (*issued, *self._in_use(name))
                if c.subject_identity.name == name and c.subject_identity.role is not Role.REPLICA
            ]
            if not of_name and name in [f"replica-{entry.id}" for entry in self._cluster.config.replicas]:
                raise InvalidArgument(f"{name}: {_NOT_REVOKED}")
            if not of_name:
                raise EnvironmentFailure(f"{name}: no client or administrator; `bft ca show` lists them")
            found |= {c.serial: c.subject_identity.uri for c in of_name}
        for text in serials:
            serial = _serial(text)
            who = next((c.subject_identity for c in issued if c.serial == serial), None)
            if who is not None and who.role is Role.REPLICA:
                raise InvalidArgument(f"--serial {text}: {_NOT_REVOKED}")
            found[serial] = "a certificate that is not on file" if who is None else who.uri
        return found

    def _in_use(self, name: str) -> Iterator[Certificate]:
        """The certificate in a client's directory, if issued by this CA; the CA may lack a copy."""
        path = self._cluster.directory / CLIENTS / name / CERTIFICATE_FILE
        if is_name(name) and path.exists():
            with suppress(InvalidCertificate):
                found = Certificate.from_pem(path.read_bytes())
                self._verify(found)
                yield found

    def _verify(self, certificate: Certificate, *, at_time_ns: int | None = None) -> None:
        """Raises InvalidCertificate unless issued by this CA and valid at `at_time_ns`, by default on the first day."""
        authority, moment = self.authority, certificate.not_before if at_time_ns is None else at_time_ns
        verify_certificate(certificate.der, authority.der, cluster=authority.cluster, at_time_ns=moment)

    def check_not_revoked(self, identity: str, revoked: Iterable[int]) -> None:
        """Refuse, before anything is signed, an administrator that is revoked or about to be revoked."""
        who = load_identity(identity_directory(self._cluster.directory, identity), self._cluster.config)
        if Certificate.from_der(who.certificate).serial in _serials(self.authority.revocations) | set(revoked):
            raise InvalidArgument(f"{identity} is revoked itself, or would be: tell the cluster --as somebody else")

    @property
    def several_decide(self) -> bool:
        """Whether several administrators decide in place of the CA, as far as the local files show."""
        return self._cluster.config.administrators.threshold > 0 or self._appointed.exists()

    def note_appointed(self, command: bytes) -> None:
        """Record that the cluster accepted the appointment of administrators in the CA's place."""
        replace(self._appointed, command, mode=0o644)

    @property
    def _appointed(self) -> Path:
        return self._cluster.directory / CA_DIRECTORY / _APPOINTED

    def in_force(self) -> list[Certificate]:
        """The certificates of clients and administrators that are valid and not revoked today, the newest first."""
        revoked = _serials(self.authority.revocations)
        found = []
        for _, certificate in _files(self._cluster.directory):
            if certificate.subject_identity.role is not Role.REPLICA and certificate.serial not in revoked:
                with suppress(InvalidCertificate):
                    self._verify(certificate, at_time_ns=time.time_ns())
                    found.append(certificate)
        return sorted(found, key=lambda certificate: certificate.not_before, reverse=True)

    def revoke(self, serials: Iterable[int], *, besides: bytes = b"") -> RevocationList:
        """Sign a revocation list that adds `serials`, and the entries of the list `besides`."""
        held = verify_revocations(besides, self.authority.der) if besides else None
        try:
            return self.authority.revoke(serials, besides=held)
        except ValueError as error:
            raise ConfigurationError(str(error)) from error


def listed(directory: Path) -> Iterator[dict[str, Any]]:
    """The CA's certificate first, then every other."""
    cluster = ClusterDirectory.open(directory)
    with _unusable_is_misconfigured():
        ca_der = authority_of_pem(cluster.config.ca.read_bytes())
        authority = read_authority(ca_der)
        yield {
            "identity": f"CA of {cluster.config.cluster}",
            "public_key": authority.public_raw.hex(),
            "serial": f"{authority.serial:x}",
            "not_after": _date(authority.not_after),
            "status": _status(authority.not_after),
            "sha256": sha256(ca_der).hex(),
            "file": str(directory / CA_FILE),
        }
        revoked = _serials(read_revocations(directory / CA_DIRECTORY, ca_der))
        for path, certificate in _files(directory):
            yield {
                "identity": certificate.subject_identity.uri,
                "public_key": certificate.public_key.hex(),
                "serial": f"{certificate.serial:x}",
                "not_after": _date(certificate.not_after),
                "status": "revoked" if certificate.serial in revoked else _status(certificate.not_after),
                "sha256": certificate.fingerprint.hex(),
                "file": str(path),
            }


def _files(directory: Path) -> Iterator[tuple[Path, Certificate]]:
    """Every certificate in the directory, once: the holder's file, or otherwise the CA's copy."""
    seen: set[int] = set()
    for path in sorted((*directory.glob("replica-*/replica.crt"), *directory.glob(f"{CLIENTS}/*/{CERTIFICATE_FILE}"))):
        certificate = _read(path)
        seen.add(certificate.serial)
        yield path, certificate
    for path, certificate in read_issued(directory / CA_DIRECTORY):
        if certificate.serial not in seen:
            yield path, certificate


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


def _status(not_after_ns: int) -> str:
    left_ns = not_after_ns - time.time_ns()
    return "expired" if left_ns < 0 else "expires soon" if left_ns < _SOON_NS else "valid"


def _date(moment_ns: int) -> str:
    return datetime.fromtimestamp(moment_ns // 10**9, UTC).isoformat()


@contextmanager
def _unusable_is_misconfigured() -> Iterator[None]:
    """Report keys and certificates that cannot be used as wrong settings."""
    try:
        yield
    except (InvalidKey, InvalidCertificate) as error:
        raise ConfigurationError(str(error)) from error
