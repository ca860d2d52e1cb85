"""The list of revoked certificates: a standard CRL, signed by the cluster's CA.  RFC 5280 §5

`verify_revocations` is a pure function of its arguments, like `verify_certificate`.  A list's number says which of two
lists is newer; its dates are for other tools.
"""

from dataclasses import dataclass
from functools import lru_cache

from cryptography import x509
from cryptography.x509.oid import ExtensionOID

from bft_crypto.certificates import (
    InvalidCertificate,
    is_signed_by,
    malformed_is_invalid,
    read_authority,
    refuse_unknown_critical,
)

REVOCATIONS_BYTES_MAX = 128 * 1024  # about 3300 certificates

_UNDERSTOOD = frozenset({ExtensionOID.CRL_NUMBER})


@dataclass(frozen=True, slots=True)
class RevocationList:
    """All certificates that the CA had revoked when it signed the list."""

    number: int  # positive; higher than the number of every earlier list of the CA
    serials: frozenset[int]
    der: bytes


@lru_cache(maxsize=4)  # a client that sends one list again and again costs little
def verify_revocations(der: bytes, ca_der: bytes) -> RevocationList:
    """The list `der`, proven to be signed by the CA `ca_der`.

    Deterministic: the same arguments give the same verdict everywhere.  Raises InvalidCertificate, and nothing else,
    whatever the bytes.
    """
    if len(der) > REVOCATIONS_BYTES_MAX:
        raise InvalidCertificate(f"the list of revoked certificates is larger than {REVOCATIONS_BYTES_MAX} bytes")
    authority = read_authority(ca_der)
    with malformed_is_invalid("list of revoked certificates"):
        parsed = x509.load_der_x509_crl(der)
        # The signature comes first: after the check, only bytes that the cluster's CA wrote are read.
        signed = parsed.tbs_certlist_bytes
        if not is_signed_by(parsed, signed, der, authority.public_raw) or parsed.issuer != authority.name:
            raise InvalidCertificate("the list of revoked certificates is not issued by this CA")
        refuse_unknown_critical(parsed.extensions, _UNDERSTOOD)
        try:
            number = parsed.extensions.get_extension_for_class(x509.CRLNumber).value.crl_number
        except x509.ExtensionNotFound as error:
            raise InvalidCertificate("the list of revoked certificates has no number") from error
        if number < 1:
            raise InvalidCertificate("the list of revoked certificates has no positive number")
        return RevocationList(number, frozenset([revoked.serial_number for revoked in parsed]), der)
