"""SHA-256 digests, plain and tagged."""

import hashlib
import struct

DIGEST_SIZE = 32
_LENGTH = struct.Struct(">Q")


def sha256(data: bytes) -> bytes:
    """Return the SHA-256 digest of `data`. To hash several parts of variable length, use `tagged`."""
    return hashlib.sha256(data).digest()


def fingerprint(digest: bytes) -> str:
    """Format the first 160 bits of a digest in groups for people to compare. That is enough to resist collisions."""
    return digest[:20].hex(" ", 2)


def tagged(tag: bytes, *parts: bytes) -> bytes:
    """Return a SHA-256 digest that is bound to a purpose and to the boundaries between its parts.

    The hashed input is tag | 0x00 | (u64 length | part)*, big endian. The tag must be a constant without a zero byte
    (otherwise ValueError is raised), so different arguments never produce the same input.
    """
    if 0 in tag:
        raise ValueError("a digest's tag must not contain a zero byte")
    pieces = [tag, b"\0"]
    for part in parts:
        pieces += [_LENGTH.pack(len(part)), part]
    return sha256(b"".join(pieces))
