"""The bytes of a typed service: JSON without blanks, fractions or needless escapes, so that a value has one encoding.

A call is `["pay",{"to":"south","amount":30}]`.  docs/reference/typed-encoding.md has the rules.
"""

import re
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec.json

from bft.rules.limits import DIGITS_MAX, JSON_DEPTH_MAX
from bft.rules.prices import Prices
from bft.service.users import USER

NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}")  # of an operation, a table or a field
BACKSLASH: Final = ord("\\")  # Python finds a number in bytes several times as fast as a string of one byte
_NO_BRACKETS: Final = bytes(set(range(256)) - set(b"[]{}"))
_AS_ARRAYS: Final = bytes.maketrans(b"{}", b"[]")
_AS_ZEROS: Final = bytes.maketrans(b"123456789", b"0" * 9)
_LONG_NUMBER: Final = b"0" * (DIGITS_MAX + 1)

dumps: Final[Callable[[object], bytes]] = msgspec.json.Encoder(order="deterministic").encode
"""Encodes a declared value: a record's fields in their order, and a dict's keys sorted."""

dumps_in_order: Final[Callable[[object], bytes]] = msgspec.json.Encoder().encode
"""Encodes lists, dicts and scalars as they are."""


def loads(data: bytes) -> Any:
    """The lists, dicts and scalars that `data` encodes.  Raises ValueError unless `dumps_in_order` gives `data` again.

    The limits are checked before a library sees the bytes, so no verdict depends on the library or on the stack.
    """
    if not is_shallow(data) or has_long_number(data):
        raise ValueError("nested too deeply, or a number is too long")
    without_words = _without_strings(data).replace(b"true", b"").replace(b"false", b"").replace(b"null", b"")
    if without_words.translate(None, b"[]{}:,-0123456789"):
        raise ValueError("a blank, a fraction, or no JSON")
    value = msgspec.json.decode(data)
    if dumps_in_order(value) != data:
        raise ValueError("a needless escape, or a key twice")
    return value


def is_shallow(data: bytes) -> bool:
    """Whether the brackets of a JSON text pair up within `JSON_DEPTH_MAX` levels.  Takes linear time, and no stack."""
    brackets = _without_strings(data).translate(_AS_ARRAYS, _NO_BRACKETS)
    for _ in range(JSON_DEPTH_MAX):
        brackets = brackets.replace(b"[]", b"")
    return not brackets


def has_long_number(data: bytes) -> bool:
    """Whether a JSON text has a number of more than `DIGITS_MAX` digits.  Python's own limit is a setting."""
    zeros = data.translate(_AS_ZEROS)
    return _LONG_NUMBER in zeros and _LONG_NUMBER in _without_strings(zeros)


def _without_strings(data: bytes) -> bytes:
    return b"".join(data.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"')[::2])


def work_of(data: bytes, prices: Prices) -> int:
    """The work to decode or encode `data`; see `ReadStore.charge`."""
    size = len(data)
    items = size - len(data.translate(None, b',["{'))
    return size + prices.json_item * items + prices.json_escape * data.count(BACKSLASH)


def values_in(data: bytes) -> int:
    """At least the number of values in `data`, since a bracket, a brace or a comma precedes each of them."""
    return len(data) - len(data.translate(None, b",[{"))


class Call(NamedTuple):
    """The parts of a typed call."""

    name: str
    arguments: dict[str, Any]
    user: str = ""  # within the client's member: see `bft.service.users`


def call_in(operation: bytes) -> Call | None:
    """The parts of a typed call; None for any other bytes."""
    try:
        call = loads(operation) if operation.startswith(b'["') else None
    except ValueError:
        return None
    match call:
        case [str(name), dict(arguments)]:
            found = Call(name, arguments)
        case [str(name), dict(arguments), str(user)] if USER.fullmatch(user):
            found = Call(name, arguments, user)
        case _:
            return None
    return found if all(map(NAME.fullmatch, (name, *arguments))) else None


def readable_call(operation: bytes) -> str | None:
    """`pay(to='south', amount=30)` for a typed call; None for any other bytes.

    The text is printable ASCII.  Otherwise a payment to a name with a Cyrillic o would read as a payment to south.
    """
    call = call_in(operation)
    if call is None:
        return None
    text = f"{call.name}({', '.join([f'{name}={value!a}' for name, value in call.arguments.items()])})"
    return f"for its user {call.user}: {text}" if call.user else text
