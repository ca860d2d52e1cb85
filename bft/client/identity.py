"""A client's identity: a key and a certificate in one directory, checked before anything is sent."""

import ssl
import time
from dataclasses import dataclass
from pathlib import Path
from shlex import join
from typing import Final

from bft.errors import ConfigurationError, EnvironmentFailure
from bft_crypto import tls
from bft_crypto.certificates import Certificate, ExpiredCertificate, InvalidCertificate, Role, Subject, require_valid
from bft_crypto.keys import InvalidKey, PrivateKey
from bft_crypto.names import is_name

CLIENTS: Final = "clients"  # directory beside cluster.toml, which has one directory for each client
CERTIFICATE_FILE: Final = "client.crt"
KEY_FILE: Final = "client.key"


@dataclass(frozen=True, slots=True)
class ClientIdentity:
    """A client's key, and the certificate that admits the client."""

    key: PrivateKey
    subject: Subject
    certificate: bytes  # DER
    context: ssl.SSLContext


def identity_directory(cluster_path: Path, identity: str | Path) -> Path:
    """The directory of an identity, given as a name in the cluster's `clients` or as a path."""
    if isinstance(identity, str) and is_name(identity):
        directory = cluster_path if cluster_path.is_dir() else cluster_path.parent
        return directory / CLIENTS / identity
    return Path(identity)


def load_identity(directory: Path) -> ClientIdentity:
    """Read and check the identity in ``directory``.  Raises ConfigurationError or EnvironmentFailure.

    Only the replicas judge the issuer, which may be a CA of an epoch that the client does not know yet.
    """
    certificate_path, key_path = directory / CERTIFICATE_FILE, directory / KEY_FILE
    try:
        certificate = Certificate.from_pem(certificate_path.read_bytes())
        require_valid(certificate, at_time_ns=time.time_ns())
    except ExpiredCertificate as error:
        renew = _ca_command("renew", directory)
        raise ConfigurationError(f"{certificate_path}: {error}: `{renew}`, where the CA is, renews it") from error
    except InvalidCertificate as error:
        raise ConfigurationError(f"{certificate_path}: {error}") from error
    except FileNotFoundError as error:
        raise EnvironmentFailure(f"{certificate_path}: no such file; {_missing_identity_advice(directory)}") from error
    except OSError as error:
        raise EnvironmentFailure.of_file(certificate_path, error) from error
    subject = certificate.subject_identity
    if subject.role not in (Role.CLIENT, Role.ADMIN):
        raise ConfigurationError(f"{certificate_path} is the certificate of a {subject.role}, not of a client")
    try:
        key = PrivateKey.load(key_path)
        if key.public != certificate.public_key:
            raise ConfigurationError(f"{key_path} is not the key of {certificate_path}")
        context = tls.client_context(certificate=certificate_path, key=key_path)
    except (InvalidKey, InvalidCertificate) as error:
        raise ConfigurationError(str(error)) from error
    except OSError as error:
        raise EnvironmentFailure.of_file(key_path, error) from error
    return ClientIdentity(key, subject, certificate.der, context)


def _missing_identity_advice(directory: Path) -> str:
    """Advice for a missing identity: use an existing identity, or issue a new certificate."""
    names = sorted(path.parent.name for path in directory.parent.glob(f"*/{CERTIFICATE_FILE}"))
    there = f"the identities here are {', '.join(names)}, and " if names and directory.parent.name == CLIENTS else ""
    return f"{there}`{_ca_command('issue', directory)}` makes one where the CA's key is"


def _ca_command(verb: str, identity: Path) -> str:
    directory = str(identity.parent.parent) if identity.parent.name == CLIENTS else "DIR"
    return join(["bft", "ca", verb, directory, identity.name])
