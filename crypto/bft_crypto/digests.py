"""SHA-256 digests, plain and tagged."""

import hashlib
import struct

DIGEST_SIZE = 32
_LENGTH = struct.Struct(">Q")


def sha256(data: bytes) -> bytes:
    """SHA-256 of `data`; for several parts that vary in length use `tagged`."""
    return hashlib.sha256(data).digest()


def fingerprint(digest: bytes) -> str:
    """The first 160 bits for people to compare, in groups: so many that nobody can make two things with the same."""
    return digest[:20].hex(" ", 2)


def tagged(tag: bytes, *parts: bytes) -> bytes:
    """SHA-256 bound to a purpose and to the borders of its parts.

    Hashes tag | 0x00 | (u64 length | part)*, big endian.  A tag is a constant without a zero byte (ValueError
    otherwise), so different (tag, parts) never hash the same input.
    """
    if 0 in tag:
        raise ValueError("a digest's tag has no zero byte")
    pieces = [tag, b"\0"]
    for part in parts:
        pieces += [_LENGTH.pack(len(part)), part]
    return sha256(b"".join(pieces))
