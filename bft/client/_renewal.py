"""Decides which identity a running client uses when its certificate and key files are replaced."""

import logging
import math
import ssl
import time
from typing import Final

from bft.client.identity import ClientIdentity, watch_identity
from bft.common.config import ClusterConfig
from bft_crypto.certificates import InvalidCertificate, verify_issued

POLL_S: Final = 0.5  # how often a client checks the files
_REFUSED_S: Final = 60.0  # a refused certificate is retried after this long, since a clock may have been wrong
_log = logging.getLogger("bft.client")


class Renewal:
    """Tracks the identity that is in use and the identity that is on disk.

    A certificate on disk is adopted only if it was issued by a CA of the current epoch. If the replicas still refuse to
    open a session with it, the client falls back to its previous identity.
    """

    def __init__(self, identity: ClientIdentity) -> None:
        self.identity = identity
        self._files = watch_identity(identity)
        self._in_files = identity
        self._fallback: ClientIdentity | None = None  # until `identity` has opened a session
        self._refused = b""  # the certificate for which the client fell back
        self._refused_at = -math.inf

    def renewed(self, cluster: ClusterConfig, *, is_refused: bool) -> ClientIdentity | None:
        """Check the files, and return the identity to switch to, if any.

        A client that has been refused has nothing to lose, so it does not check the issuer.
        """
        before = self._in_files
        self._in_files = self._files.latest()
        found = self._in_files
        was_refused = found.certificate == self._refused and time.monotonic() < self._refused_at + _REFUSED_S
        if found.certificate == self.identity.certificate or was_refused or found.expiry:
            return None
        if is_refused:
            return found
        doubt = _issuer_doubt(found, cluster)
        if doubt:
            if found.certificate != before.certificate:
                _log.warning("not using the new certificate in %s yet: %s", found.directory, doubt)
            return None
        return found

    def take(self, renewed: ClientIdentity) -> None:
        _log.info("switching to the new certificate in %s", renewed.directory)
        self._fallback = self._fallback or self.identity
        self.identity = renewed

    def on_session(self) -> None:
        """Record that the replicas have opened a session for `identity`."""
        self._fallback = None

    def fall_back(self, reason: str) -> bool:
        """Revert to the previous identity after the replicas refused this one, and return whether there was one."""
        earlier = self._fallback
        self._fallback = None
        if earlier is not None:
            _log.warning("could not use the new certificate in %s: %s", earlier.directory, reason)
            self._refused = self.identity.certificate
            self._refused_at = time.monotonic()
            self.identity = earlier
        return earlier is not None

    def contexts(self, cluster: ClusterConfig) -> list[ssl.SSLContext]:
        """Return the TLS contexts to try in turn when dialling.

        A client that has missed an entire CA rotation can only get the epoch-change proofs with the new certificate.
        The replicas of `cluster` reject that certificate, so a connection is never opened with any key but the one in
        `identity`.
        """
        is_of_later_ca = self._in_files.certificate != self.identity.certificate and _issuer_doubt(
            self._in_files, cluster
        )
        return [self.identity.context, self._in_files.context] if is_of_later_ca else [self.identity.context]

    def doubt(self, cluster: ClusterConfig) -> str:
        """Return the likely reason why replicas are hanging up silently, or an empty string if none is known."""
        return self.identity.expiry or _issuer_doubt(self.identity, cluster)


def _issuer_doubt(identity: ClientIdentity, cluster: ClusterConfig) -> str:
    try:
        verify_issued(identity.certificate, cluster.authorities)
    except InvalidCertificate as error:
        return (
            f"could not verify the certificate of {identity.subject.name} against the known configuration: {error}; "
            "is it for another cluster?"
        )
    return ""
