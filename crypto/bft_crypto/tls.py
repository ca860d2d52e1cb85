"""TLS contexts: both sides certified by the cluster's CA, and protocol connections with TLS 1.3 only.

Protocol connections do not check host names, on purpose.  A peer is identified by the URI in its certificate and, if it
is a replica, by the key pinned in the configuration; the caller compares both (`peer_certificate`) before the first
application byte.  A host name would add nothing and would stop a replica that moves to another address.

In TLS 1.3 a client's handshake ends before the server has judged the client's certificate.  So a refused client
connects, and fails at its first read.  No application byte passes.

Sessions are not resumed: every connection proves its certificate anew.
"""

import ssl
from contextlib import suppress
from pathlib import Path
from typing import Final

from bft_crypto.certificates import Certificate, InvalidCertificate, authority_of_pem, verify_issued
from bft_crypto.files import UnsafeFile, read_secret
from bft_crypto.keys import InvalidKey

_POST_QUANTUM_OPENSSL: Final = (3, 5)  # from this version on, the default key exchange is X25519MLKEM768


def server_context(*, certificate: Path, key: Path, ca: Path) -> ssl.SSLContext:
    """Context of a listening protocol port: clients must hold a certificate of `ca`.

    Raises InvalidKey, InvalidCertificate or OSError.
    """
    return _mutual(_context(ssl.PROTOCOL_TLS_SERVER), certificate, key, ca)


def client_context(*, certificate: Path, key: Path, ca: Path) -> ssl.SSLContext:
    """Context of an outgoing protocol connection: the server must hold a certificate of `ca`.

    Raises InvalidKey, InvalidCertificate or OSError.
    """
    return _mutual(_context(ssl.PROTOCOL_TLS_CLIENT), certificate, key, ca)


def etcd_server_context(*, certificate: Path, key: Path, ca: Path) -> ssl.SSLContext:
    """Context of an etcd gateway's port: clients must hold a certificate of `ca`.

    etcd's clients are not ours, so the context takes TLS 1.2, as etcd does, and OpenSSL's own list of groups.
    Raises InvalidKey, InvalidCertificate or OSError.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
    context.num_tickets = 0
    context.set_alpn_protocols(["h2", "http/1.1"])
    return _mutual(context, certificate, key, ca)


def peer_certificate(ssl_object: ssl.SSLObject | ssl.SSLSocket) -> Certificate:
    """The peer's certificate after a handshake in which TLS verified chain and time, judged as in a registration.

    Raises InvalidCertificate: without certificate, before the handshake, or for one that is no protocol certificate.
    """
    try:
        der = ssl_object.getpeercert(binary_form=True)
    except ValueError as error:
        raise InvalidCertificate("the TLS handshake is not complete") from error
    if der is None:
        raise InvalidCertificate("the peer has no certificate")
    (ca_der,) = ssl_object.context.get_ca_certs(binary_form=True)  # `_mutual` loaded exactly one
    return verify_issued(der, ca_der)


def _mutual(context: ssl.SSLContext, certificate: Path, key: Path, ca: Path) -> ssl.SSLContext:
    context.check_hostname = False  # the identity is the URI and the pinned key, see above
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    try:
        context.load_verify_locations(cadata=authority_of_pem(ca.read_bytes()))
    except InvalidCertificate as error:
        raise InvalidCertificate(f"{ca} is no PEM certificate of a CA: {error}") from error
    _load_identity(context, certificate, key)
    return context


def _context(protocol: ssl._SSLMethod) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.maximum_version = ssl.TLSVersion.TLSv1_3
    context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_NO_TICKET
    # With its own long list of groups OpenSSL 3.0 needs three times the CPU time for each handshake, and replicas that
    # restart or begin an epoch connect to everybody at once.  A newer OpenSSL keeps its list, because pinning X25519
    # would switch off the post-quantum key exchange.  That list has X25519 too, so old and new versions connect.
    if ssl.OPENSSL_VERSION_INFO < _POST_QUANTUM_OPENSSL:
        with suppress(ssl.SSLError):  # Python 3.11.2 does not take this name, and goes on with the long list
            context.set_ecdh_curve("X25519")
    if protocol == ssl.PROTOCOL_TLS_SERVER:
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
