"""A replica's own key and certificate, checked before any port is opened."""

import ssl
import time
from dataclasses import dataclass
from datetime import UTC, datetime

import structlog

from bft.config import ReplicaConfig, read_file
from bft.errors import ConfigurationError, EnvironmentFailure
from bft_crypto import tls
from bft_crypto.certificates import Certificate, InvalidCertificate, Role, Subject, verify_issued
from bft_crypto.keys import InvalidKey, PrivateKey

_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class OwnIdentity:
    """The replica's key and certificate, and the TLS contexts for the members of one epoch."""

    key: PrivateKey
    subject: Subject
    server_context: ssl.SSLContext
    client_context: ssl.SSLContext


def load_identity(config: ReplicaConfig, *, is_pinned: bool = True) -> OwnIdentity:
    """Read and check key and certificate; `is_pinned`: the cluster's configuration names the replica's key.

    Raises ConfigurationError or EnvironmentFailure.
    """
    try:
        certificate = Certificate.from_pem(read_file(config.certificate))
    except InvalidCertificate as error:
        raise ConfigurationError(f"{config.certificate}: {error}") from error
    subject, now_ns = certificate.subject_identity, time.time_ns()
    if now_ns < certificate.not_before:  # as after a boot, until the clock is set; try again then
        today = datetime.fromtimestamp(now_ns // 10**9, UTC).date()
        raise EnvironmentFailure(f"the clock is wrong: it says {today}, when {config.certificate} was not made yet")
    if subject.role is not Role.REPLICA:
        raise ConfigurationError(f"{config.certificate} is the certificate of a {subject.role}, not of a replica")
    if is_pinned:
        _check_pinned(config, certificate)
    try:
        key = PrivateKey.load(config.key)
        if key.public != certificate.public_key:
            raise ConfigurationError(f"{config.key} is not the key of {config.certificate}")
        authorities = config.cluster.authorities
        server = tls.server_context(certificate=config.certificate, key=config.key, authorities=authorities)
        client = tls.client_context(certificate=config.certificate, key=config.key)
    except (InvalidKey, InvalidCertificate) as error:
        raise ConfigurationError(str(error)) from error
    except OSError as error:
        raise EnvironmentFailure.of_file(config.key, error) from error
    return OwnIdentity(key, subject, server, client)


def _check_pinned(config: ReplicaConfig, certificate: Certificate) -> None:
    if config.cluster.replica_of(certificate) != config.id:
        raise ConfigurationError(
            f"{config.certificate} holds another key than cluster.toml pins for replica {config.id}: "
            "give every replica its own files, and the same cluster.toml"
        )
    try:
        verify_issued(certificate.der, config.cluster.authorities)
    except InvalidCertificate as error:  # no reason to stop: the peers may be in a later epoch, which has the CA
        _log.warning(
            "the peers of this epoch refuse the replica's certificate: copy the one that `bft member rotate ca` made",
            reason=str(error),
            epoch=config.cluster.epoch,
        )
