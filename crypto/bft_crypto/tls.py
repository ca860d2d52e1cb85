"""TLS contexts: both sides certified by a member's CA, and protocol connections with TLS 1.3 only.

The handshake proves that the peer holds the key in its certificate.  Before the first application byte the caller
checks the issuer (`verify_issued`) and, for a replica, the key that the members pinned.  A host name would add nothing.

OpenSSL also checks a dialler's chain and time, but not a listener's.  So a dialler that knows none of the present CAs
can still read the epoch-change proofs that introduce the CAs; a proof counts whoever sends it.

In TLS 1.3 a client's handshake ends before the server has judged the client's certificate.  So a refused client
connects, and fails at its first read.  No application byte passes.

Sessions are not resumed: every connection proves its certificate anew.
"""

import ssl
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from bft_crypto.certificates import Authority, InvalidCertificate
from bft_crypto.files import UnsafeFile, read_secret
from bft_crypto.keys import InvalidKey

_POST_QUANTUM_OPENSSL: Final = (3, 5)  # from this version on, the default key exchange is X25519MLKEM768


def server_context(
    *, certificate: Path, key: Path, authorities: Iterable[Authority], protocols: Sequence[str] = ()
) -> ssl.SSLContext:
    """Context of a listening protocol port: clients must hold a certificate of one of the `authorities`.

    ALPN selects the first of the `protocols` that the client offers, or nothing if there is no such protocol.
    Raises InvalidKey, InvalidCertificate or OSError.
    """
    return _listening(_context(ssl.PROTOCOL_TLS_SERVER, protocols), certificate, key, authorities)


def client_context(*, certificate: Path, key: Path, protocols: Sequence[str] = ()) -> ssl.SSLContext:
    """Context of an outgoing protocol connection; the caller must verify `peer_certificate`.

    The context offers the `protocols` through ALPN.  Raises InvalidKey, InvalidCertificate or OSError.
    """
    context = _context(ssl.PROTOCOL_TLS_CLIENT, protocols)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    _load_identity(context, certificate, key)
    return context


def gateway_context(*, certificate: Path, key: Path, authorities: Iterable[Authority], http2: bool) -> ssl.SSLContext:
    """Context of a gateway's port: clients must hold a certificate of one of the `authorities`.

    A gateway's clients are not ours, so the context takes TLS 1.2, as etcd does, and OpenSSL's own list of groups.
    Raises InvalidKey, InvalidCertificate or OSError.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
    context.num_tickets = 0
    context.set_alpn_protocols(["h2", "http/1.1"] if http2 else ["http/1.1"])
    return _listening(context, certificate, key, authorities)


def trust(context: ssl.SSLContext, authorities: Iterable[Authority]) -> None:
    """Let a listening context take the certificates of these `authorities` too."""
    for authority in authorities:
        # As PEM: with DER, Python 3.11.7 raises an error that an earlier, unrelated call left in OpenSSL's queue:
        # findings/python-cadata-stale-error.sh.
        context.load_verify_locations(cadata=ssl.DER_cert_to_PEM_cert(authority.der))


def peer_certificate(ssl_object: ssl.SSLObject | ssl.SSLSocket) -> bytes:
    """The peer's certificate in DER, for `verify_issued`.  Raises InvalidCertificate if there is none, or none yet."""
    try:
        der = ssl_object.getpeercert(binary_form=True)
    except ValueError as error:
        raise InvalidCertificate("the TLS handshake is not complete") from error
    if der is None:
        raise InvalidCertificate("the peer has no certificate")
    return der


def _listening(
    context: ssl.SSLContext, certificate: Path, key: Path, authorities: Iterable[Authority]
) -> ssl.SSLContext:
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    trust(context, authorities)
    _load_identity(context, certificate, key)
    return context


def _context(side: ssl._SSLMethod, protocols: Sequence[str]) -> ssl.SSLContext:
    context = ssl.SSLContext(side)
    if protocols:
        context.set_alpn_protocols(protocols)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.maximum_version = ssl.TLSVersion.TLSv1_3
    context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_NO_TICKET
    # With its own long list of groups OpenSSL 3.0 needs three times the CPU time for each handshake, and replicas that
    # restart or begin an epoch connect to everybody at once.  A newer OpenSSL keeps its list, because pinning X25519
    # would switch off the post-quantum key exchange.  That list has X25519 too, so old and new versions connect.
    if ssl.OPENSSL_VERSION_INFO < _POST_QUANTUM_OPENSSL:
        with suppress(ssl.SSLError):  # Python 3.11.2 does not take this name, and goes on with the long list
            context.set_ecdh_curve("X25519")
    if side == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0
    return context


def _load_identity(context: ssl.SSLContext, certificate: Path, key: Path) -> None:
    try:
        read_secret(key)  # only for the checks: ssl reads the file again
    except UnsafeFile as error:
        raise InvalidKey(f"private key {error}") from error
    certificate.stat()  # so that a missing file is reported with its name
    try:
        # Without a password, OpenSSL would stop at the terminal to ask for one.
        context.load_cert_chain(certificate, key, password="")
    except (ssl.SSLError, ValueError) as error:
        raise InvalidCertificate(f"{certificate} and {key} are no certificate and its private key") from error
