"""A replica's own key and certificate, which are checked before any port is opened and whenever the files change."""

import os
import ssl
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, NamedTuple

from bft.common.codec import alpn_protocols
from bft.common.config import ClusterConfig
from bft.common.config.replica import ReplicaConfig
from bft.common.input_files import read_text
from bft.common.net.watched_files import WatchedFiles
from bft.common.quantities import time_text
from bft.errors import BftError, ConfigurationError, EnvironmentFailure
from bft.replica import logs
from bft.storage.files import create_in_memory
from bft_crypto import tls
from bft_crypto.certificates import Certificate, InvalidCertificate, Role, verify_issued
from bft_crypto.keys import InvalidKey, PrivateKey

_log = logs.OWN


class IdentityFiles(NamedTuple):
    """The contents of a replica's two PEM files."""

    certificate: bytes
    key: bytes


@dataclass(frozen=True, slots=True)
class _Loaded:
    """The replica's key and certificate, and the TLS contexts for the members of one epoch."""

    key: PrivateKey
    certificate: Certificate
    server_context: ssl.SSLContext
    client_context: ssl.SSLContext
    files: IdentityFiles


class OwnIdentity:
    """The replica's identity for the lifetime of the process.

    Each new connection uses the certificate that is currently on disk.  The key cannot change: the members pin it, so
    a different key would be a different replica.
    """

    def __init__(self, config: ReplicaConfig, inherited: IdentityFiles | None = None) -> None:
        """Load the key and the certificate, or continue with the previous process's.  Raises BftError."""
        self._config = config
        self._in_use = _load(config) if inherited is None else _load_inherited(config, inherited)
        self.key: Final = self._in_use.key
        self.subject: Final = self._in_use.certificate.subject_identity
        on_disk = self._in_use
        if inherited is not None:
            with suppress(BftError):
                on_disk = self._load_again()
        self._files = WatchedFiles((config.certificate, config.key), self._load_again, on_disk, self._on_unusable_files)

    def _on_unusable_files(self, reason: str) -> None:
        if self.key.public.raw not in self._config.cluster.retired_keys:  # a retired key's file is deleted
            _log.warning("could not use the new certificate, keeping the current one", reason=reason)

    @property
    def files_in_use(self) -> IdentityFiles:
        return self._in_use.files

    def enter_epoch(self, config: ReplicaConfig) -> None:
        """Start trusting the CAs of the members in `config.cluster`."""
        self._config = config
        for loaded in (self._in_files(), self._in_use):  # the files may be unusable just now
            tls.trust(loaded.server_context, config.cluster.authorities)

    def check_pinned(self) -> None:
        """Check that the members have pinned this key for the replica's id.  Raises ConfigurationError if not."""
        config = self._config
        if config.cluster.replica_of(self._in_use.certificate) != config.id:
            raise ConfigurationError(
                f"the key in {config.certificate} is not the one that cluster.toml pins for replica {config.id}; "
                "make sure that every replica has its own key and certificate, and the same cluster.toml"
            )
        if reason := _issuer_doubt(self._in_use, config.cluster):  # not fatal, because a later epoch may have the CA
            _log.warning(
                "this epoch's peers reject the replica's certificate: install the one from `bft member rotate ca`",
                reason=reason,
                epoch=config.cluster.epoch,
            )

    def doubt_in(self, cluster: ClusterConfig) -> str:
        """Return why the members of another epoch would reject the certificate on disk, or "" if they would not."""
        return _issuer_doubt(self._in_files(), cluster)

    def server_context(self) -> ssl.SSLContext:
        """Return the TLS context for the next connection that the replica accepts."""
        self._in_files()
        return self._in_use.server_context

    def client_contexts(self) -> list[ssl.SSLContext]:
        """Return the TLS contexts to cycle through when dialling.

        A replica that missed an entire CA rotation can only get the epoch-change proofs with its new certificate.
        """
        in_files = self._in_files()
        if in_files is self._in_use:
            return [self._in_use.client_context]
        return [self._in_use.client_context, in_files.client_context]

    def _in_files(self) -> _Loaded:
        """Return the latest usable files, and switch to them unless no CA of this epoch issued the new certificate."""
        found = self._files.latest(self._config.cluster.authorities)
        if found.certificate == self._in_use.certificate:
            self._in_use = found
        elif not _issuer_doubt(found, self._config.cluster):
            _log.info("loaded a new certificate", serial=f"{found.certificate.serial:x}")
            self._in_use = found
        return found

    def _load_again(self) -> _Loaded:
        loaded = _load(self._config)
        if (loaded.key.public, loaded.certificate.subject_identity) != (self.key.public, self.subject):
            raise ConfigurationError(
                f"{self._config.certificate} belongs to a different replica; to change a replica's key, use "
                "`bft cluster reconfigure --replace`"
            )
        return loaded


def _issuer_doubt(loaded: _Loaded, cluster: ClusterConfig) -> str:
    try:
        verify_issued(loaded.certificate.der, cluster.authorities)
    except InvalidCertificate as error:
        return str(error)
    return ""


def _load_inherited(config: ReplicaConfig, inherited: IdentityFiles) -> _Loaded:
    """OpenSSL loads an identity only from a path, so this uses files in memory."""
    with ExitStack() as stack:
        paths = []
        for content in inherited:
            descriptor = create_in_memory("identity")
            stack.callback(os.close, descriptor)
            os.fchmod(descriptor, 0o600)
            os.write(descriptor, content)
            paths.append(Path(f"/proc/self/fd/{descriptor}"))
        return _load(replace(config, certificate=paths[0], key=paths[1]))


def _load(config: ReplicaConfig) -> _Loaded:
    try:
        certificate_pem = read_text(config.certificate).encode()
        certificate = Certificate.from_pem(certificate_pem)
    except InvalidCertificate as error:
        raise ConfigurationError(f"{config.certificate}: {error}") from error
    subject = certificate.subject_identity
    now_ns = time.time_ns()
    if now_ns < certificate.not_before:  # happens after a boot until the clock is set, so a later start may succeed
        raise EnvironmentFailure(
            f"the clock is wrong: it shows {time_text(now_ns)}, which is before {config.certificate} was issued"
        )
    if subject.role is not Role.REPLICA:
        raise ConfigurationError(
            f"{config.certificate} is not a replica's certificate: expected the role replica, got {subject.role}"
        )
    try:
        key = PrivateKey.load(config.key)
        if key.public != certificate.public_key:
            raise ConfigurationError(
                f"the private key {config.key} does not match the certificate {config.certificate}"
            )
        authorities = config.cluster.authorities
        server = tls.server_context(
            certificate=config.certificate, key=config.key, authorities=authorities, protocols=alpn_protocols()
        )
        client = tls.client_context(certificate=config.certificate, key=config.key, protocols=alpn_protocols())
    except (InvalidKey, InvalidCertificate) as error:
        raise ConfigurationError(str(error)) from error
    except OSError as error:
        raise EnvironmentFailure.of_file(config.key, error) from error
    return _Loaded(key, certificate, server, client, IdentityFiles(certificate_pem, read_text(config.key).encode()))
