"""Our reader and writer of key files, compared with those of `cryptography`."""

from collections.abc import Iterator
from contextlib import suppress

import pytest
from cryptography.exceptions import InternalError, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
    load_pem_public_key,
)

from bft_crypto.keys import InvalidKey, PrivateKey, PublicKey
from bft_crypto.pem import decode_block, encode_block

# The examples of RFC 8410 §10.3, which are the same key.
VERSION_1 = encode_block(
    "PRIVATE KEY",
    bytes.fromhex("302e020100300506032b657004220420d4ee72dbf913584ad5b6d8f1f769f8ad3afe7c28cbf1d4fbe097a88f44755842"),
)
KEY = PrivateKey.from_pem(VERSION_1)
ATTRIBUTES = bytes.fromhex("a01f301d060a2a864886f70d01090914310f0c0d") + b"Curdle Chairs"
WITH_ATTRIBUTES = b"\x30\x4f" + KEY.to_der()[2:] + ATTRIBUTES
VERSION_2 = b"\x30\x72\x02\x01\x01" + KEY.to_der()[5:] + ATTRIBUTES + b"\x81\x21\x00" + KEY.public.raw

EDITS = {
    "CRLF": lambda pem: pem.replace(b"\n", b"\r\n"),
    "CR": lambda pem: pem.replace(b"\n", b"\r"),
    "one line": lambda pem: pem.replace(b"\n", b" "),
    "no final newline": bytes.strip,
    "byte order mark": lambda pem: b"\xef\xbb\xbf" + pem,
    "indented": lambda pem: pem.replace(b"\n", b" \n\t"),
    "no-break spaces": lambda pem: pem.replace(b"\n", "\N{NO-BREAK SPACE}\n".encode()),
    "wrapped": lambda pem: pem[:40] + b"\n" + pem[40:],
    "comments": lambda pem: b"Bag Attributes: caf\xe9\n" + pem + b"the end\n",
    "headers": lambda pem: pem.replace(b"-----\n", b"-----\nComment: mine\n\n", 1),
    "after a certificate": lambda pem: encode_block("CERTIFICATE", b"other") + pem,
    "before another key": lambda pem: pem + PrivateKey(bytes(32)).to_pem(),
}


def library_private(pem: bytes) -> bytes | None:
    with suppress(ValueError, InternalError, UnsupportedAlgorithm):
        if isinstance(key := load_pem_private_key(pem, None), Ed25519PrivateKey):
            return key.public_key().public_bytes_raw()
    return None


def library_public(pem: bytes) -> bytes | None:
    with suppress(ValueError, InternalError, UnsupportedAlgorithm):
        if isinstance(key := load_pem_public_key(pem), Ed25519PublicKey):
            return PublicKey(key.public_bytes_raw()).raw
    return None


def our_private(pem: bytes) -> bytes | None:
    with suppress(InvalidKey):
        return PrivateKey.from_pem(pem).public.raw
    return None


def our_public(pem: bytes) -> bytes | None:
    with suppress(InvalidKey):
        return PublicKey.from_pem(pem).raw
    return None


def mutations(data: bytes) -> Iterator[bytes]:
    for at in range(len(data) + 1):
        yield data[:at]
        yield data[:at] + data[at + 1 :]
        yield data[:at] + b"\0" + data[at:]
    for bit in range(8 * len(data)):
        yield (int.from_bytes(data) ^ 1 << bit).to_bytes(len(data))


def test_keys_are_written_as_the_library_writes_them():
    key = load_pem_private_key(VERSION_1, None)
    assert KEY.to_pem() == key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    assert KEY.public.to_pem() == key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)


@pytest.mark.parametrize("edit", EDITS.values(), ids=EDITS)
def test_an_edited_key_file_loads(edit):
    assert our_private(edit(VERSION_1)) == KEY.public.raw
    assert our_public(edit(KEY.public.to_pem())) == KEY.public.raw


@pytest.mark.parametrize("der", [WITH_ATTRIBUTES, VERSION_2], ids=["attributes", "version 2"])
def test_a_private_key_with_optional_fields_loads(der):
    assert our_private(encode_block("PRIVATE KEY", der)) == KEY.public.raw


def test_a_private_key_with_another_keys_public_key_is_refused():
    with pytest.raises(InvalidKey, match="its public key"):
        PrivateKey.from_pem(encode_block("PRIVATE KEY", VERSION_2[:-32] + PrivateKey(bytes(32)).public.raw))


@pytest.mark.parametrize("der", [KEY.to_der(), WITH_ATTRIBUTES, VERSION_2], ids=["plain", "attributes", "version 2"])
def test_a_mutated_private_key_that_the_library_reads_loads_as_the_same_key(der):
    for pem in [
        *mutations(encode_block("PRIVATE KEY", der)),
        *[encode_block("PRIVATE KEY", each) for each in mutations(der)],
    ]:
        ours = our_private(pem)
        assert library_private(pem) in (None, ours), pem


def test_a_mutated_private_key_that_the_library_refuses_is_refused():
    version_2 = b"\x30\x2e\x02\x01\x01" + KEY.to_der()[5:]  # valid, but not for the library
    for der in set(mutations(KEY.to_der())) - {version_2}:
        pem = encode_block("PRIVATE KEY", der)
        assert our_private(pem) == library_private(pem), der.hex()


def test_a_mutated_public_key_gets_the_same_verdict_as_from_the_library():
    for der in mutations(decode_block("PUBLIC KEY", KEY.public.to_pem())):
        pem = encode_block("PUBLIC KEY", der)
        assert our_public(pem) == library_public(pem), der.hex()
