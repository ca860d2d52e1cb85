"""Canonical MessagePack: every value has a single encoding, and no other encoding is read.

The subset: arrays, unsigned integers below 2**64, bytes (bin), text (str, UTF-8) and booleans, each in the shortest
form; no maps, floats, nil, negative numbers or extensions.  The writer only ever produces the shortest form; the reader
encodes the decoded value again and requires equality, which proves canonical form whatever the library accepts.

A hostile writer cannot make the reader allocate by claiming a length: the bytes must be there, and the length of an
array is checked before the slots are made.  The numbers of arrays and of their items are bounded too.
"""

from enum import IntEnum, unique
from typing import Any, Final

from bft.errors import InvalidMessage
from bft.messagepack import pack, unpack_bounded

TEXT_BYTES_MAX: Final = 1024
ARRAYS_MIN: Final = 16  # arrays that any message may have, whatever the content
_ITEMS_AN_ARRAY: Final = 4
_LONG_ARRAYS: Final = 4  # whose items are no arrays
_ARRAYS_COUNTED_FROM: Final = 1024  # bytes: an array has one at least, so that a shorter message has few anyway


@unique
class MessageType(IntEnum):
    """The number of each message: a frame's type and, up to 8, the kind bound into the signature."""

    REQUEST = 1
    PRE_PREPARE = 2  # never a separate frame: travels in PROPOSAL
    PREPARE = 3
    COMMIT = 4
    CHECKPOINT = 5
    VIEW_CHANGE = 6
    NEW_VIEW = 7
    BATCH_RESULT = 8  # never a separate frame: travels in REPLIES
    PROPOSAL = 16
    EVIDENCE = 17
    STATUS = 18
    FETCH_BATCHES = 19
    BATCHES = 20
    FETCH_BODIES = 21
    BODIES = 22
    STABLE_CHECKPOINT = 23
    FETCH_STATE = 24
    STATE_CHUNK = 25
    QUERY_STABLE = 26
    REPLY_STABLE = 27
    REPLIES = 32
    REFUSAL = 33
    EARLY_REPLY = 34
    HELLO = 48
    QUERY = 49
    QUERY_ANSWER = 50
    WATCH = 51
    PROVE = 52
    PROOF = 53
    INSPECT = 54
    INSPECTION = 55
    EPOCH_PROOFS = 56
    WATCH_ANSWER = 57
    HEARTBEAT = 58
    DEFRAGMENT = 59
    WATCH_PROGRESS = 60
    EXAMINE = 61
    RESUME = 62
    ASK_READY = 63
    JOURNAL_SIGNATURE = 64
    ASK_JOURNAL = 65
    JOURNAL_NOTE = 66
    FETCH_ENTRIES = 67
    ENTRIES = 68
    FETCH_RECORDS = 69
    RECORDS = 70
    ASK_RECEIPT = 71
    ASK_EVENT_RECEIPT = 72
    RECEIPT = 73


def unpack(data: bytes, *, fields: int, array_max: int, arrays_max: int | None = None) -> tuple[Any, ...]:
    """The array of exactly `fields` fields that `data` encodes, with no inner array longer than `array_max`.

    There are at most `arrays_max` arrays; by default as many as an array of arrays needs and some more, and in a short
    message as many as there may be.  The functions below check the types of the fields.
    """
    if len(data) <= _ARRAYS_COUNTED_FROM:
        arrays_max = None
    elif arrays_max is None:
        arrays_max = array_max + ARRAYS_MIN
    # No message has many long arrays: on average an array is one item, and has a few of its own.
    items_max = _ITEMS_AN_ARRAY * (arrays_max or 0) + _LONG_ARRAYS * array_max
    try:
        value = unpack_bounded(
            data, array_max=array_max, arrays_max=arrays_max, items_max=items_max, text_max=TEXT_BYTES_MAX, tuples=True
        )
    except ValueError as error:
        raise InvalidMessage(f"not MessagePack within the limits: {error}") from error
    if type(value) is not tuple or len(value) != fields:
        raise InvalidMessage(f"not an array of {fields} fields")
    try:
        canonical = pack(value) == data
    except (ValueError, TypeError, OverflowError, RecursionError) as error:
        raise InvalidMessage("a value that has no place in any message") from error
    if not canonical:
        raise InvalidMessage("not the canonical encoding")
    return value


def array(value: Any, name: str, *, at_most: int, at_least: int = 0) -> tuple[Any, ...]:
    """`value`, an array with a permitted number of items."""
    if type(value) is not tuple:
        raise InvalidMessage(f"{name} is not an array")
    if not at_least <= len(value) <= at_most:
        raise InvalidMessage(f"{name} has {len(value)} items, not {at_least} to {at_most}")
    return value


def fields_of(value: Any, name: str, count: int) -> tuple[Any, ...]:
    """`value`, a nested array of exactly `count` fields."""
    if type(value) is not tuple or len(value) != count:
        raise InvalidMessage(f"{name} is not an array of {count} fields")
    return value


def natural(value: Any, name: str) -> int:
    """`value`, an unsigned integer; MessagePack has none from 2**64 on.  A boolean is no integer."""
    if type(value) is not int or value < 0:
        raise InvalidMessage(f"{name} is not an unsigned integer")
    return value


def flag(value: Any, name: str) -> bool:
    """`value`, a boolean and no integer."""
    if type(value) is not bool:
        raise InvalidMessage(f"{name} is not a boolean")
    return value


def fixed(value: Any, name: str, size: int) -> bytes:
    """`value`, exactly `size` bytes."""
    if type(value) is not bytes or len(value) != size:
        raise InvalidMessage(f"{name} is not {size} bytes")
    return value


def digest(value: Any, name: str) -> bytes:
    """`value`, a SHA-256 digest."""
    return fixed(value, name, 32)


def blob(value: Any, name: str, at_most: int) -> bytes:
    """`value`, bytes of a permitted length."""
    if type(value) is not bytes:
        raise InvalidMessage(f"{name} is not bytes")
    if len(value) > at_most:
        raise InvalidMessage(f"{name} has {len(value)} bytes, more than {at_most}")
    return value


def text(value: Any, name: str, at_most: int) -> str:
    """`value`, text of a permitted length in UTF-8."""
    if type(value) is not str:
        raise InvalidMessage(f"{name} is not text")
    if len(value.encode()) > at_most:
        raise InvalidMessage(f"{name} is longer than {at_most} bytes")
    return value
