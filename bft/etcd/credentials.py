"""The TLS credentials with which the gateway serves other machines."""

import ssl
from pathlib import Path

import grpc

from bft.config import load_cluster
from bft.errors import ConfigurationError
from bft_crypto import tls
from bft_crypto.certificates import InvalidCertificate, authority_of_pem
from bft_crypto.keys import InvalidKey


def server_credentials(directory: Path, certificate: Path, key: Path) -> grpc.ServerCredentials:
    """Mutual TLS: clients need a certificate of the cluster's CA too."""
    ca = load_cluster(directory).ca
    try:
        tls.server_context(certificate=certificate, key=key, ca=ca)  # only to validate: gRPC gives no reasons
    except (InvalidCertificate, InvalidKey) as error:
        raise ConfigurationError(str(error)) from error
    # Of a renewed CA's two certificates gRPC may take the expired certificate: findings/grpcio-renewed-ca.sh.
    authority = ssl.DER_cert_to_PEM_cert(authority_of_pem(ca.read_bytes())).encode()
    return grpc.ssl_server_credentials([(key.read_bytes(), certificate.read_bytes())], authority, True)
