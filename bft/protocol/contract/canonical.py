"""The canonical encoding of a typed service, JSON without whitespace, fractions or unnecessary escapes.

Every value has exactly one encoding.  For example, a call is `["pay",{"to":"south","amount":30}]`.  The rules are in
docs/reference/typed-encoding.md.
"""

import re
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec.json

from bft.errors import ApplicationError
from bft.protocol.contract.users import USER, Roles, split_roles
from bft.protocol.rules.limits import DIGITS_MAX, DISCOUNTED_ITEMS_MAX, JSON_DEPTH_MAX
from bft.protocol.rules.prices import Prices
from bft.protocol.rules.refusals import TypedRefusal

DECLARATIONS: Final = b'["$declarations",{}]'  # the query for the declarations in force
DESCRIBE: Final = b'["$describe",{}]'  # the query for `Service.describe`
WITH_OFFSET: Final = b'["$offset",'  # followed by a query and a closing bracket; the answer is `[next offset, result]`
TABLE_QUERY: Final = b'["$tables.'  # the beginning of each query that reads any table
NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}")  # a valid name for an operation, a table or a field
BACKSLASH: Final = ord("\\")  # searching bytes for an int is several times faster than for a one-byte string
_QUOTE: Final = ord('"')
_NO_BRACKETS: Final = bytes(set(range(256)) - set(b"[]{}"))
_AS_ARRAYS: Final = bytes.maketrans(b"{}", b"[]")
_AS_ZEROS: Final = bytes.maketrans(b"123456789", b"0" * 9)
_LONG_NUMBER: Final = b"0" * (DIGITS_MAX + 1)

dumps: Final[Callable[[object], bytes]] = msgspec.json.Encoder(order="deterministic").encode
"""Encode a declared value, with a record's fields in declaration order and a dict's keys sorted."""

dumps_in_order: Final[Callable[[object], bytes]] = msgspec.json.Encoder().encode
"""Encode lists, dicts and scalars without reordering anything."""


def loads(data: bytes) -> Any:
    """Decode canonical JSON into lists, dicts and scalars.

    Raises ValueError unless `dumps_in_order` would reproduce `data` exactly.  The limits are checked before any library
    sees the bytes, so the outcome never depends on the library or on the depth of the stack.
    """
    if not is_shallow(data) or has_long_number(data):
        raise ValueError("the JSON is nested too deeply or contains a number that is too long")
    without_words = _without_strings(data).replace(b"true", b"").replace(b"false", b"").replace(b"null", b"")
    if without_words.translate(None, b"[]{}:,-0123456789"):
        raise ValueError("the data is not JSON, or contains whitespace or a fraction")
    value = msgspec.json.decode(data)
    if dumps_in_order(value) != data:
        raise ValueError("the JSON contains an unnecessary escape or a duplicate key")
    return value


def is_shallow(data: bytes) -> bool:
    """Return whether the brackets in JSON are balanced and nested at most `JSON_DEPTH_MAX` levels deep.

    This runs in linear time and does not recurse.
    """
    brackets = _without_strings(data).translate(_AS_ARRAYS, _NO_BRACKETS)
    for _ in range(JSON_DEPTH_MAX):
        brackets = brackets.replace(b"[]", b"")
        if not brackets:
            return True
    return False


def has_long_number(data: bytes) -> bool:
    """Return whether JSON contains a number with more than `DIGITS_MAX` digits.

    We cannot rely on Python's own limit, because it is configurable.
    """
    zeros = data.translate(_AS_ZEROS)
    return _LONG_NUMBER in zeros and _LONG_NUMBER in _without_strings(zeros)


def _without_strings(data: bytes) -> bytes:
    return b"".join(data.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"')[::2])


def work_of(data: bytes, prices: Prices) -> int:
    """Return the work of the bytes and items in `data`, which the price of encoding it is based on."""
    size = len(data)
    items = size - len(data.translate(None, b',["{'))
    return size + prices.json_item * items + prices.json_escape * data.count(BACKSLASH)


def decoding_work_of(data: bytes, prices: Prices) -> int:
    """Return the work that is charged for decoding a stored value."""
    size = len(data)
    items = size - len(data.translate(None, b',["{'))
    discount = prices.decoded_item_discount * min(items, DISCOUNTED_ITEMS_MAX)
    work = prices.decoding + size + prices.decoded_item * items - discount
    return work + prices.json_escape * data.count(BACKSLASH) if BACKSLASH in data else work


def checking_work_of(call: bytes, prices: Prices) -> int:
    """Return the work that is charged for checking a call's arguments.

    Every call needs it, so it computes `work_of` and `values_in` together.
    """
    size = len(call)
    values = size - len(call.translate(None, b",[{"))
    work = size + prices.json_item * (values + call.count(_QUOTE))
    if BACKSLASH in call:
        work += prices.json_escape * call.count(BACKSLASH)
    return prices.check_factor * work + prices.checked_value * values


def values_in(data: bytes) -> int:
    """Return an upper bound on the number of values in `data`, each of which follows a bracket, brace or comma."""
    return len(data) - len(data.translate(None, b",[{"))


def strings_in(data: bytes) -> int:
    """Return an upper bound on the number of strings in `data`, including the keys of objects."""
    return data.count(b'"') // 2


class Call(NamedTuple):
    """The parts of a typed call."""

    name: str
    arguments: dict[str, Any]
    user: str = ""  # local to the client's member: see `bft.protocol.contract.users`
    roles: Roles | None = None  # None unless the call selects the user's roles


def call_in(operation: bytes) -> Call | None:
    """Parse a typed call, or return None if the bytes are not one."""
    try:
        call = loads(operation) if operation.startswith(b'["') else None
    except ValueError:
        return None
    match call:
        case [str(name), dict(arguments)]:
            found = Call(name, arguments)
        case [str(name), dict(arguments), str(user)] if USER.fullmatch(user):
            found = Call(name, arguments, user)
        case [str(name), dict(arguments), str(user), list()] if USER.fullmatch(user):
            try:
                found = Call(name, arguments, user, split_roles(operation)[1])
            except ApplicationError:
                return None
        case _:
            return None
    return found if all(map(NAME.fullmatch, (name, *arguments))) else None


def readable_call(operation: bytes) -> str | None:
    """Format a typed call as `pay(to='south', amount=30)`, or return None if the bytes are not a typed call.

    The text is printable ASCII.  Otherwise a payment to a name with a Cyrillic o would look like a payment to south.
    """
    call = call_in(operation)
    if call is None:
        return None
    text = f"{call.name}({', '.join([f'{name}={value!a}' for name, value in call.arguments.items()])})"
    return on_behalf(call.user, call.roles) + text


def on_behalf(user: str, roles: Roles | None) -> str:
    """Return the words that precede a call for a user, or "" if there is no user."""
    if not user:
        return ""
    if roles is None:
        return f"for its user {user}: "
    return f"for its user {user} with at most the roles [{', '.join(roles)}]: "


def malformed_call() -> ApplicationError:
    """Return the refusal for bytes that are not a call in canonical form."""
    return TypedRefusal.CALL_MALFORMED.error(depth_max=JSON_DEPTH_MAX, digits_max=DIGITS_MAX)
