"""The encoding of an operation's result: `0x00 value`, or `0x01` and MessagePack `[code, message]`.

The message depends on the version of execution: see `bft.rules.messages`.
In the answer to a query, `0x02` and a SHA-256 digest may stand for a large result.
"""

from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Final

from bft.errors import ApplicationError
from bft.messagepack import pack_strict, unpack_bounded
from bft.rules.limits import CODE_LENGTH_MAX, MESSAGE_LENGTH_MAX
from bft.rules.versions import RULES, Rules
from bft.service.wording import sentence_for

SHORT_RESULT_BYTES_MAX: Final = 1024  # a digest in place of so few bytes would save nothing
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
    """The operation was refused and changed nothing.  A value, where a caller gets an ApplicationError."""

    code: str
    message: str


def encode_ok(value: bytes) -> bytes:
    """Return the result of an operation that took effect."""
    return _OK + value


def encode_refusal(error: ApplicationError, rules: Rules) -> bytes:
    """Return the result of an operation that raised `error`.

    Raises AttributeError, TypeError or ValueError if the error's code or message is invalid.
    """
    _require_valid(error.code)
    return _ERROR + pack_strict([error.code, rules.message_of(error)])


def encode_error(code: str, message: str) -> bytes:
    """Return a result with this very text, cut if it is long.  Raises ValueError for an invalid code."""
    return encode_refusal(ApplicationError(code, message), RULES[1])


def _require_valid(code: str) -> None:
    if not (0 < len(code) <= CODE_LENGTH_MAX and code.isascii() and code.isprintable()):
        raise ValueError(f"an error code is 1..{CODE_LENGTH_MAX} printable ASCII characters, not {code!a}")


def decode_result(encoded: bytes) -> Ok | NotOk:
    """Return the result that `encoded` holds, with the sentence for a refusal; ValueError for any other bytes."""
    kind = encoded[:1]
    if kind == _OK:
        return Ok(encoded[1:])
    if kind == _ERROR:
        match _unpacked(encoded[1:]):
            case [str(code), str(message)]:
                return NotOk(code, sentence_for(code, message))
    raise ValueError("not an encoded result")


def is_ok(encoded: bytes) -> bool:
    """Return whether the encoded result is that of an operation that took effect."""
    return encoded.startswith(_OK)


def has_code(encoded: bytes, code: str) -> bool:
    """Return whether the encoded result is a refusal with this code."""
    return encoded[:1] == _ERROR and _unpacked(encoded[1:])[0] == code


def abridge(encoded: bytes) -> bytes:
    """Return a short result as it is, and the digest of a large result."""
    return encoded if len(encoded) <= SHORT_RESULT_BYTES_MAX else _DIGEST + sha256(encoded).digest()


def is_digest(abridged: bytes) -> bool:
    """Return whether `abridged` only stands for a result."""
    return abridged[:1] == _DIGEST


def _unpacked(error: bytes) -> Any:
    try:
        text_max = max(CODE_LENGTH_MAX, MESSAGE_LENGTH_MAX) * _UTF8_BYTES_MAX
        return unpack_bounded(error, array_max=2, text_max=text_max, bytes_max=0)
    except ValueError as malformed:
        raise ValueError("not an encoded error result") from malformed
