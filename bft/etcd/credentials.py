"""The TLS credentials with which the gateway serves other machines."""

import ssl
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from bft.errors import ConfigurationError
from bft.proofs.epochs import load_epochs
from bft_crypto import tls
from bft_crypto.certificates import InvalidCertificate
from bft_crypto.keys import InvalidKey


@dataclass(frozen=True, slots=True)
class Credentials:
    """Mutual TLS. A client needs a valid certificate of a member's CA that is also one of `admitted`.

    The operator names certificates, and not names, because a CA's key alone can certify any name.
    """

    context: ssl.SSLContext
    admitted: frozenset[bytes]  # in DER


def load_credentials(directory: Path, certificate: Path, key: Path, admitted: Iterable[Path]) -> Credentials:
    """Raises ConfigurationError and OSError."""
    authorities = load_epochs(directory).current.authorities
    try:
        context = tls.etcd_server_context(certificate=certificate, key=key, authorities=authorities)
    except (InvalidCertificate, InvalidKey) as error:
        raise ConfigurationError(str(error)) from error
    return Credentials(context, frozenset(map(_read_certificate, admitted)))


def _read_certificate(path: Path) -> bytes:
    try:
        return x509.load_pem_x509_certificate(path.read_bytes()).public_bytes(Encoding.DER)
    except ValueError as error:
        raise ConfigurationError(f"{path} is no certificate: give --admit a client's .crt file") from error
