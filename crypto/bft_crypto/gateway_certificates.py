"""Certificates for gateways and their callers. Any TLS library can read them, but replicas do not accept them."""

from pathlib import Path
from typing import Final, NamedTuple, Self

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_public_key
from cryptography.x509.oid import NameOID

from bft_crypto.certificates import InvalidCertificate, read_pem
from bft_crypto.keys import InvalidKey, PublicKey

type GatewayKey = ec.EllipticCurvePublicKey | rsa.RSAPublicKey | Ed25519PublicKey
_RSA_BITS_MIN: Final = 2048


class GatewayCertificate(NamedTuple):
    """The certificate of a gateway or, if it lists no hosts, of a caller."""

    name: str
    hosts: tuple[str, ...]
    key: GatewayKey
    not_after: int  # ns since 1970
    serial: int
    der: bytes

    @classmethod
    def from_pem(cls, pem: bytes) -> Self:
        """Parse a PEM certificate without checking its signature. Raises ValueError."""
        parsed = x509.load_pem_x509_certificate(pem)
        (name,) = parsed.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
        lists = [each.value for each in parsed.extensions if isinstance(each.value, x509.SubjectAlternativeName)]
        hosts = tuple([str(host.value) for listed in lists for host in listed])
        not_after = int(parsed.not_valid_after_utc.timestamp()) * 10**9
        key = _usable(parsed.public_key())
        der = parsed.public_bytes(Encoding.DER)
        return cls(str(name.value), hosts, key, not_after, parsed.serial_number, der)

    @classmethod
    def load(cls, path: Path) -> Self:
        """Load a certificate from a file. Raises InvalidCertificate or OSError."""
        pem = read_pem(path)
        try:
            return cls.from_pem(pem)
        except ValueError as error:
            raise InvalidCertificate(
                f"{path} is not a certificate issued by `bft ca gateway`: remove the file"
            ) from error

    @property
    def label(self) -> str:
        """The holder's label, such as `alice` or `gateway@10.0.0.5`. The CA keeps one certificate per label."""
        return "@".join([self.name, *self.hosts[:1]])

    @property
    def raw_key(self) -> bytes:
        """The public key, encoded as DER."""
        return self.key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def read_gateway_key(pem: bytes) -> GatewayKey:
    """Parse a public key in the format printed by `openssl pkey -pubout`. Raises InvalidKey."""
    try:
        key = load_pem_public_key(pem)
    except (ValueError, UnsupportedAlgorithm) as error:
        raise InvalidKey("not a PEM public key") from error
    return _usable(key)


def _usable(key: object) -> GatewayKey:
    if isinstance(key, Ed25519PublicKey):
        PublicKey(key.public_bytes_raw())
        return key
    if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP256R1 | ec.SECP384R1):
        return key
    if isinstance(key, rsa.RSAPublicKey) and key.key_size >= _RSA_BITS_MIN:
        return key
    raise InvalidKey(f"unsupported key: expected P-256, P-384, Ed25519, or RSA with at least {_RSA_BITS_MIN} bits")
