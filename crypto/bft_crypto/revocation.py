"""The list of revoked certificates: a standard CRL, signed by a member's CA.  RFC 5280 §5

`verify_revocations` is a pure function of its arguments, like `verify_certificate`, and accepts exactly the shape that
the CA writes.  A list's number says which of two lists is newer; the dates are for other tools.
"""

from dataclasses import dataclass
from functools import lru_cache

from bft_crypto import asn1
from bft_crypto.certificates import Authority, InvalidCertificate, malformed_is_invalid

REVOCATIONS_BYTES_MAX = 128 * 1024  # about 3300 certificates


@dataclass(frozen=True, slots=True)
class RevocationList:
    """All certificates that the CA had revoked when it signed the list."""

    number: int  # positive; higher than the number of every earlier list of the CA
    serials: frozenset[int]
    der: bytes


@lru_cache(maxsize=4)  # a client that sends one list again and again costs little
def verify_revocations(der: bytes, authority: Authority) -> RevocationList:
    """The list `der`, proven to be signed by the CA.

    Deterministic: the same arguments give the same verdict everywhere.  Raises InvalidCertificate, and nothing else,
    whatever the bytes.
    """
    if len(der) > REVOCATIONS_BYTES_MAX:
        raise InvalidCertificate(f"the list of revoked certificates is larger than {REVOCATIONS_BYTES_MAX} bytes")
    # The signature comes first: after the check, only bytes that the CA wrote are read.
    if not asn1.is_signed_by(der, authority.public_raw):
        raise InvalidCertificate("the list of revoked certificates is not issued by this CA")
    with malformed_is_invalid("list of revoked certificates"):
        return _read(der, authority)


def _read(der: bytes, authority: Authority) -> RevocationList:
    """Raises ValueError unless the list is, byte for byte, what the CA writes for the number, entries and dates."""
    body, _ = asn1.body_and_signature(der)
    _, _, _, this_update, next_update, *listed, extensions = asn1.split(body)
    crl_number, _ = asn1.split(asn1.content_of(extensions))
    _, value = asn1.split(crl_number)
    number = asn1.read_number(asn1.content_of(value))
    entries = asn1.split(listed[0]) if listed else []
    serials = frozenset(map(_serial_of, entries))
    authority_key = asn1.authority_key_identifier(asn1.key_identifier(authority.public_raw))
    expected = asn1.sequence(
        asn1.integer(1),  # version 2
        asn1.ED25519,
        asn1.name(authority.member, unit="ca"),
        asn1.time(asn1.read_time(this_update)),
        asn1.time(asn1.read_time(next_update)),
        asn1.sequence(*entries) if entries else b"",
        asn1.element(0xA0, asn1.sequence(asn1.extension(20, asn1.integer(number)), authority_key)),
    )
    if body != expected or len(serials) != len(entries):
        raise ValueError("another shape")
    return RevocationList(number, serials, der)


@lru_cache(maxsize=8192)  # each list repeats the entries of the earlier lists
def _serial_of(entry: bytes) -> int:
    """Raises ValueError unless the entry is a serial number and a date, as the CA writes both."""
    number, date = asn1.split(entry)
    serial = asn1.read_number(number)
    if entry != asn1.sequence(asn1.integer(serial), asn1.time(asn1.read_time(date))):
        raise ValueError("another shape")
    return serial
