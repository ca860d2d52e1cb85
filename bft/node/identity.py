"""A replica's own key and certificates, checked against the cluster before any port is opened."""

import ssl
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from shlex import quote

from bft.config import ClusterConfig, ReplicaConfig, read_file
from bft.errors import ConfigurationError, EnvironmentFailure, InvalidMessage
from bft.governance.ports import CertifiedClient, RevokedCertificates
from bft.proofs.epochs import verify_change_command
from bft.protocol.messages import ClientKey
from bft_crypto import tls
from bft_crypto.ca_commands import COMMAND_SIZE, CaCommand, digest_in, verify_command
from bft_crypto.certificates import (
    Certificate,
    ExpiredCertificate,
    InvalidCertificate,
    Role,
    Subject,
    der_of_pem,
    read_authority,
    verify_certificate,
)
from bft_crypto.digests import sha256
from bft_crypto.keys import InvalidKey, PrivateKey
from bft_crypto.revocation import verify_revocations
from bft_crypto.signatures import Domain


@dataclass(frozen=True, slots=True)
class OwnIdentity:
    """The replica's key and certificate, checked against the cluster's configuration."""

    key: PrivateKey
    subject: Subject
    ca_der: bytes
    server_context: ssl.SSLContext
    client_context: ssl.SSLContext


def load_identity(config: ReplicaConfig, *, is_pinned: bool = True) -> OwnIdentity:
    """Read and check keys and certificates; `is_pinned`: the cluster's configuration names the replica's key.

    Raises ConfigurationError or EnvironmentFailure.
    """
    cluster = config.cluster
    ca_der = cluster.read_ca()
    try:
        der = der_of_pem(read_file(config.certificate))
        now_ns = time.time_ns()
        if now_ns < Certificate.from_der(der).not_before:  # as after a boot, until the clock is set; try again then
            today = datetime.fromtimestamp(now_ns // 10**9, UTC).date()
            raise EnvironmentFailure(f"the clock is wrong: it says {today}, when {config.certificate} was not made yet")
        certificate = verify_certificate(der, ca_der, cluster=cluster.cluster, at_time_ns=now_ns, role=Role.REPLICA)
    except ExpiredCertificate as error:
        above = config.certificate.absolute().parent.parent  # the cluster's directory, unless the replica was moved
        renew = f"bft ca renew {quote(str(above)) if (above / 'ca').is_dir() else 'DIR'} replica-{config.id}"
        raise ConfigurationError(f"{config.certificate}: {error}: `{renew}`, where the CA is, renews it") from error
    except InvalidCertificate as error:
        raise ConfigurationError(
            f"{config.certificate}: {error}; {cluster.ca} must be the CA that issued it"
        ) from error
    _check_own(config, certificate, is_pinned=is_pinned)
    try:
        key = PrivateKey.load(config.key)
        if key.public != certificate.public_key:
            raise ConfigurationError(f"{config.key} is not the key of {config.certificate}")
        server = tls.server_context(certificate=config.certificate, key=config.key, ca=cluster.ca)
        client = tls.client_context(certificate=config.certificate, key=config.key, ca=cluster.ca)
    except (InvalidKey, InvalidCertificate) as error:
        raise ConfigurationError(str(error)) from error
    except OSError as error:
        raise EnvironmentFailure.of_file(config.key, error) from error
    return OwnIdentity(key, certificate.subject_identity, ca_der, server, client)


class CertificateAdmission:
    """The executor's `Admission`: the cluster's CA decides, at the agreed time, which keys belong to clients."""

    def __init__(self, domain: Domain, ca_der: bytes, cluster: ClusterConfig | None = None) -> None:
        """Without `cluster` no reconfiguration is accepted."""
        self._domain = domain
        self._ca_der = ca_der
        self._cluster = cluster

    def admit(self, certificate: bytes, *, client: ClientKey, time_ns: int) -> CertifiedClient | None:
        """The client that holds the key; None if the certificate does not admit the client."""
        try:
            found = verify_certificate(certificate, self._ca_der, cluster=self._domain.cluster, at_time_ns=time_ns)
        except InvalidCertificate:
            return None
        subject = found.subject_identity
        if subject.role not in (Role.CLIENT, Role.ADMIN) or found.public_key.raw != client:
            return None
        return CertifiedClient(subject.name, found.serial, subject.role is Role.ADMIN)

    def revoked(self, encoded: bytes) -> RevokedCertificates | None:
        """The certificates that the list revokes; None if the cluster's CA did not sign the list."""
        try:
            found = verify_revocations(encoded, self._ca_der)
        except InvalidCertificate:
            return None
        return RevokedCertificates(found.number, found.serials)

    def changes_replica(self, command: bytes, *, time_ns: int) -> bool:
        """Whether `command` is a reconfiguration of this epoch, signed by the CA and valid at `time_ns`."""
        if self._cluster is None:
            return False
        try:
            verify_change_command(command, self._cluster, read_authority(self._ca_der).public_raw, at_time_ns=time_ns)
        except InvalidMessage:
            return False
        return True

    def appointed(self, command: bytes, *, time_ns: int) -> bytes | None:
        """The administrators that the CA appoints by `command`; None if the command is not valid at `time_ns`."""
        signed, administrators = command[:COMMAND_SIZE], command[COMMAND_SIZE:]
        ca_public = read_authority(self._ca_der).public_raw
        is_given = verify_command(signed, self._domain, ca_public, CaCommand.APPOINT, at_time_ns=time_ns)
        return administrators if is_given and digest_in(signed) == sha256(administrators) else None


def _check_own(config: ReplicaConfig, certificate: Certificate, *, is_pinned: bool) -> None:
    name = certificate.subject_identity.name
    if name != str(config.id):
        raise ConfigurationError(
            f"{config.certificate} is the certificate of replica {name}, not of replica {config.id}"
        )
    if is_pinned and certificate.public_key.raw != config.entry.public_key:
        raise ConfigurationError(
            f"{config.certificate} holds another key than cluster.toml pins for replica {config.id}: "
            "give every replica the same cluster.toml"
        )
