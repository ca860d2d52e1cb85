"""Chooses the identity with which a running client goes on when the client's files are replaced."""

import logging
import math
import ssl
import time
from typing import Final

from bft.client.identity import ClientIdentity, watch_identity
from bft.config import ClusterConfig
from bft_crypto.certificates import InvalidCertificate, verify_issued

POLL_S: Final = 0.5  # how often a client looks at the files
_REFUSED_S: Final = 60.0  # then a refused certificate is tried again: the reason may have been a wrong clock
_log = logging.getLogger("bft.client")


class Renewal:
    """The identity in use, and the identity in the files.

    A certificate in the files is taken only if a CA of the present epoch issued the certificate.  If the replicas
    refuse to open a session with the certificate nevertheless, the client returns to the earlier identity.
    """

    def __init__(self, identity: ClientIdentity) -> None:
        self.identity = identity
        self._files = watch_identity(identity)
        self._in_files = identity
        self._fallback: ClientIdentity | None = None  # until `identity` has opened a session
        self._refused = b""  # the certificate for which the client fell back
        self._refused_at = -math.inf

    def renewed(self, cluster: ClusterConfig, *, is_refused: bool) -> ClientIdentity | None:
        """Look at the files; returns the identity to take, if any.  A refused client has nothing to lose."""
        before = self._in_files
        self._in_files = self._files.latest()
        found = self._in_files
        was_refused = found.certificate == self._refused and time.monotonic() < self._refused_at + _REFUSED_S
        if found.certificate == self.identity.certificate or was_refused or found.expiry:
            return None
        if not is_refused and (doubt := _issuer_doubt(found, cluster)):
            if found.certificate != before.certificate:
                _log.warning("the new certificate in %s is not taken yet: %s", found.directory, doubt)
            return None
        return found

    def take(self, renewed: ClientIdentity) -> None:
        _log.info("taking the new certificate in %s", renewed.directory)
        self._fallback = self._fallback or self.identity
        self.identity = renewed

    def on_session(self) -> None:
        """The replicas have opened a session for `identity`."""
        self._fallback = None

    def fall_back(self, reason: str) -> bool:
        """The replicas refuse `identity`; returns whether there was an earlier identity to return to."""
        earlier = self._fallback
        self._fallback = None
        if earlier is not None:
            _log.warning("the new certificate in %s is not taken: %s", earlier.directory, reason)
            self._refused, self._refused_at = self.identity.certificate, time.monotonic()
            self.identity = earlier
        return earlier is not None

    def contexts(self, cluster: ClusterConfig) -> list[ssl.SSLContext]:
        """The contexts with which to dial, in turn.

        A client that missed a whole rotation of the CA gets the epoch-change proofs only with the new certificate.
        Replicas of `cluster` refuse that certificate, so no connection opens with another key than `identity` has.
        """
        is_of_later_ca = self._in_files.certificate != self.identity.certificate and _issuer_doubt(
            self._in_files, cluster
        )
        return [self.identity.context, self._in_files.context] if is_of_later_ca else [self.identity.context]

    def doubt(self, cluster: ClusterConfig) -> str:
        """The likely reason why replicas hang up without a word; or nothing."""
        return self.identity.expiry or _issuer_doubt(self.identity, cluster)


def _issuer_doubt(identity: ClientIdentity, cluster: ClusterConfig) -> str:
    try:
        verify_issued(identity.certificate, cluster.authorities)
    except InvalidCertificate as error:
        return f"as far as is known here, {error} of {identity.subject.name}: is it for another cluster?"
    return ""
