"""The encoding of an operation's result: `0x00` followed by the value, or `0x01` and MessagePack `[code, message]`.

`bft.protocol.rules.messages` defines the message.
In the answer to a query, a large result may be replaced by `0x02` and its SHA-256 digest.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from hashlib import sha256
from itertools import repeat
from typing import Any, Final

from bft.errors import ApplicationError
from bft.protocol.contract.wording import sentence_for
from bft.protocol.messagepack import pack_strict, unpack_bounded
from bft.protocol.rules.limits import CODE_LENGTH_MAX, MESSAGE_LENGTH_MAX
from bft.protocol.rules.messages import fields_of, text_of

SHORT_RESULT_BYTES_MAX: Final = 1024  # replacing a result of this size with a digest would save almost nothing
DECLINED: Final = b""  # instead of the result of a fast read: the client has to order the read
_OK: Final = b"\x00"
_ERROR: Final = b"\x01"
_DIGEST: Final = b"\x02"
_UTF8_BYTES_MAX: Final = 4


@dataclass(frozen=True, slots=True)
class Ok:
    """The operation took effect; `value` is the service's return value."""

    value: bytes


@dataclass(frozen=True, slots=True)
class NotOk:
    """The operation was refused and changed nothing.  Callers see this result as an ApplicationError."""

    code: str
    message: str


def encode_ok(value: bytes) -> bytes:
    """Return the result of an operation that took effect."""
    return _OK + value


def encode_refusal(error: ApplicationError) -> bytes:
    """Return the result of an operation that raised `error`.

    Raises AttributeError, TypeError or ValueError if the error's code or message is invalid.
    """
    _require_valid(error.code)
    return _ERROR + pack_strict([error.code, fields_of(error)])


def encode_error(code: str, message: str) -> bytes:
    """Return a refusal with exactly this message, truncated if it is long.  Raises ValueError for an invalid code."""
    _require_valid(code)
    return _ERROR + pack_strict([code, text_of(ApplicationError(code, message))])


def _require_valid(code: str) -> None:
    if not (0 < len(code) <= CODE_LENGTH_MAX and code.isascii() and code.isprintable()):
        raise ValueError(f"an error code must be 1 to {CODE_LENGTH_MAX} printable ASCII characters, got {code!a}")


def decode_result(encoded: bytes) -> Ok | NotOk:
    """Decode a result, converting a refusal to a readable sentence.  Raises ValueError if the bytes are invalid."""
    kind = encoded[:1]
    if kind == _OK:
        return Ok(encoded[1:])
    if kind == _ERROR:
        match _unpacked(encoded[1:]):
            case [str(code), str(message)]:
                return NotOk(code, sentence_for(code, message))
    raise ValueError("the bytes are not a valid encoded result")


def is_ok(encoded: bytes) -> bool:
    """Return whether an encoded result indicates that the operation took effect."""
    return encoded.startswith(_OK)


def are_ok(results: Iterable[bytes]) -> Iterator[bool]:
    """Yield `is_ok` for each result."""
    return map(bytes.startswith, results, repeat(_OK))


def has_code(encoded: bytes, code: str) -> bool:
    """Return whether the encoded result is a refusal with this code."""
    return encoded[:1] == _ERROR and _unpacked(encoded[1:])[0] == code


def abridge(encoded: bytes) -> bytes:
    """Return a short result unchanged, or the digest of a large one."""
    return encoded if len(encoded) <= SHORT_RESULT_BYTES_MAX else _DIGEST + sha256(encoded).digest()


def is_digest(abridged: bytes) -> bool:
    """Return whether `abridged` is a digest rather than the result itself."""
    return abridged[:1] == _DIGEST


def _unpacked(error: bytes) -> Any:
    try:
        text_max = max(CODE_LENGTH_MAX, MESSAGE_LENGTH_MAX) * _UTF8_BYTES_MAX
        return unpack_bounded(error, array_max=2, text_max=text_max, bytes_max=0)
    except ValueError as malformed:
        raise ValueError("the bytes are not a valid encoded error result") from malformed
