"""Record every put and get of a run, with all that the client was told about it.

All tasks write and read the same keys, and every written value is unique.  Lost writes, duplicated writes and stale
reads can therefore all be detected without trusting anything that the system under test reports.
"""

import struct
from enum import IntEnum, unique
from typing import Final

#: An operation's key, whether it is a put, its `Fate`, a write's number, its revision, invoked and returned in ns.
#: The number is the put's own, or that of the write that a get found.
OPERATION: Final = struct.Struct("<i?Bqqqq")
ABSENT: Final = 0  # in place of a write's number: the key did not exist
GARBLED: Final = -1  # in place of a write's number: the value has none
NO_REVISION: Final = 0
_DIGITS_MAX: Final = 16


@unique
class Fate(IntEnum):
    """What the client was told about an operation."""

    DONE = 0
    UNKNOWN = 1  # it may have been executed, or may be later
    NOT_EXECUTED = 2
    REFUSED = 3  # executed by the service, without an effect
    RESULT_LOST = 4  # executed


def value_of(number: int, size: int) -> bytes:
    """Return the value to write: the write's number, padded to `size` bytes."""
    return (b"%d" % number).ljust(size, b".")


def number_of(value: bytes | None, size: int) -> int:
    """Return the number of the write that produced exactly this value, or ABSENT or GARBLED."""
    if value is None:
        return ABSENT
    digits = value.rstrip(b".")
    is_number = digits.isdigit() and len(digits) <= _DIGITS_MAX and not digits.startswith(b"0")
    return int(digits) if is_number and len(value) == size else GARBLED
