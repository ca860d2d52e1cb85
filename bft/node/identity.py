"""A replica's own key and certificate, checked before any port is opened and whenever the files are replaced."""

import ssl
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

import structlog

from bft.codec import alpn_protocols
from bft.config import ClusterConfig, ReplicaConfig, read_file
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.net.watched_files import WatchedFiles
from bft_crypto import tls
from bft_crypto.certificates import Certificate, InvalidCertificate, Role, verify_issued
from bft_crypto.keys import InvalidKey, PrivateKey

_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class _Loaded:
    """The replica's key and certificate, and the TLS contexts for the members of one epoch."""

    key: PrivateKey
    certificate: Certificate
    server_context: ssl.SSLContext
    client_context: ssl.SSLContext


class OwnIdentity:
    """The replica's identity for the life of the process.  Each new connection gets the certificate that is on disk.

    The key stays: the members pin the key, so another key is another replica.
    """

    def __init__(self, config: ReplicaConfig) -> None:
        """Raises ConfigurationError or EnvironmentFailure."""
        self._config = config
        self._in_use = _load(config)
        self.key: Final = self._in_use.key
        self.subject: Final = self._in_use.certificate.subject_identity
        self._files = WatchedFiles(
            (config.certificate, config.key),
            self._load_again,
            self._in_use,
            lambda reason: _log.warning("the replica keeps its certificate", reason=reason),
        )

    def enter_epoch(self, config: ReplicaConfig) -> None:
        """Admit the members of `config.cluster` from now on."""
        self._config = config
        for loaded in (self._in_files(), self._in_use):  # the files may be unusable just now
            tls.trust(loaded.server_context, config.cluster.authorities)

    def check_pinned(self) -> None:
        """Raises ConfigurationError unless the members pinned the key for this replica's number."""
        config = self._config
        if config.cluster.replica_of(self._in_use.certificate) != config.id:
            raise ConfigurationError(
                f"{config.certificate} holds another key than cluster.toml pins for replica {config.id}: "
                "give every replica its own files, and the same cluster.toml"
            )
        if reason := _issuer_doubt(self._in_use, config.cluster):  # no reason to stop: a later epoch may have the CA
            _log.warning(
                "the peers of this epoch refuse the replica's certificate: copy the one from `bft member rotate ca`",
                reason=reason,
                epoch=config.cluster.epoch,
            )

    def doubt_in(self, cluster: ClusterConfig) -> str:
        """Why the members of another epoch would refuse the certificate that is on disk; empty if they would not."""
        return _issuer_doubt(self._in_files(), cluster)

    def server_context(self) -> ssl.SSLContext:
        """The context for the next connection that the replica accepts."""
        self._in_files()
        return self._in_use.server_context

    def client_contexts(self) -> list[ssl.SSLContext]:
        """The contexts with which to dial, in turn.

        A replica that missed a whole rotation of the CA gets the epoch-change proofs only with the new certificate.
        """
        in_files = self._in_files()
        return [self._in_use.client_context] + [in_files.client_context] * (in_files is not self._in_use)

    def _in_files(self) -> _Loaded:
        """The latest usable files, which are in use from now on unless this epoch has no CA for a new certificate."""
        found = self._files.latest(self._config.cluster.authorities)
        if found.certificate == self._in_use.certificate:
            self._in_use = found
        elif not _issuer_doubt(found, self._config.cluster):
            _log.info("took a new certificate", serial=f"{found.certificate.serial:x}")
            self._in_use = found
        return found

    def _load_again(self) -> _Loaded:
        loaded = _load(self._config)
        if (loaded.key.public, loaded.certificate.subject_identity) != (self.key.public, self.subject):
            raise ConfigurationError(
                f"{self._config.certificate} is of another replica: `bft cluster reconfigure --replace` changes a key"
            )
        return loaded


def _issuer_doubt(loaded: _Loaded, cluster: ClusterConfig) -> str:
    try:
        verify_issued(loaded.certificate.der, cluster.authorities)
    except InvalidCertificate as error:
        return str(error)
    return ""


def _load(config: ReplicaConfig) -> _Loaded:
    try:
        certificate = Certificate.from_pem(read_file(config.certificate))
    except InvalidCertificate as error:
        raise ConfigurationError(f"{config.certificate}: {error}") from error
    subject = certificate.subject_identity
    now_ns = time.time_ns()
    if now_ns < certificate.not_before:  # as after a boot, until the clock is set; try again then
        today = datetime.fromtimestamp(now_ns // 10**9, UTC).date()
        raise EnvironmentFailure(f"the clock is wrong: it says {today}, when {config.certificate} was not made yet")
    if subject.role is not Role.REPLICA:
        raise ConfigurationError(f"{config.certificate} is the certificate of a {subject.role}, not of a replica")
    try:
        key = PrivateKey.load(config.key)
        if key.public != certificate.public_key:
            raise ConfigurationError(f"{config.key} is not the key of {config.certificate}")
        authorities = config.cluster.authorities
        server = tls.server_context(
            certificate=config.certificate, key=config.key, authorities=authorities, protocols=alpn_protocols()
        )
        client = tls.client_context(certificate=config.certificate, key=config.key, protocols=alpn_protocols())
    except (InvalidKey, InvalidCertificate) as error:
        raise ConfigurationError(str(error)) from error
    except OSError as error:
        raise EnvironmentFailure.of_file(config.key, error) from error
    return _Loaded(key, certificate, server, client)
