"""Key-value histories, which record the clients' operations with their times and results.

An operation that the service refused with `ApplicationError` changed nothing, and is not part of a history.
"""

from dataclasses import dataclass
from typing import NamedTuple

from bft import kv


@dataclass(frozen=True, slots=True)
class PutAction:
    """An operation that writes a value to a key.  Its result is None."""

    key: bytes
    value: bytes

    def __str__(self) -> str:
        return f"put {self.key!r} {self.value!r}"


@dataclass(frozen=True, slots=True)
class GetAction:
    """An operation that reads a key.  Its result is the value, or None if the key does not exist."""

    key: bytes

    def __str__(self) -> str:
        return f"get {self.key!r}"


@dataclass(frozen=True, slots=True)
class DeleteAction:
    """An operation that deletes a key.  Its result is whether the key existed."""

    key: bytes

    def __str__(self) -> str:
        return f"delete {self.key!r}"


@dataclass(frozen=True, slots=True)
class CasAction:
    """A compare-and-swap operation.  Its result is a `Swap`.

    None stands for an absent key, so a compare-and-swap can also create or delete a key.
    """

    key: bytes
    expected: bytes | None
    new: bytes | None

    def __str__(self) -> str:
        return f"cas {self.key!r} {self.expected!r} -> {self.new!r}"


@dataclass(frozen=True, slots=True)
class RangeAction:
    """An operation that reads all keys with start <= key < end.  Its result is a `Listing`.

    If `end` is None, the range extends to the last key.
    """

    start: bytes
    end: bytes | None = None

    def __str__(self) -> str:
        return f"range {self.start!r} {self.end!r}"

    def covers(self, key: bytes) -> bool:
        return self.start <= key and (self.end is None or key < self.end)


class Swap(NamedTuple):
    """The result of a compare-and-swap: whether it succeeded, and the previous value."""

    swapped: bool
    previous: bytes | None


class Listing(NamedTuple):
    """The result of a range: keys and values in key order.  `more` is true if a limit cut the range short."""

    items: tuple[tuple[bytes, bytes], ...]
    more: bool = False


@dataclass(frozen=True, slots=True)
class Witness:
    """The position in the agreed order at which an operation was executed, according to its reply."""

    seq: int
    index: int | None = None  # any number that grows within the batch, such as a write's revision; None: not known

    def __str__(self) -> str:
        return f"seq {self.seq}" if self.index is None else f"seq {self.seq} index {self.index}"


type Action = PutAction | GetAction | DeleteAction | CasAction | RangeAction
type Observed = bytes | Swap | Listing | bool | None


@dataclass(frozen=True, slots=True)
class RecordedCall:
    """One call made by a client.  All times come from the same clock, and equal times imply no order."""

    client: str
    action: Action
    invoked_ns: int
    returned_ns: int | None = None  # None: unknown outcome; may take effect any time after invocation, or never
    result: Observed = None  # None also where the outcome is unknown
    witness: Witness | None = None

    def __post_init__(self) -> None:
        if self.returned_ns is not None and self.returned_ns < self.invoked_ns:
            raise ValueError(f"{self.action} returned before it was invoked")


def encoded(action: Action) -> bytes:
    """Encode the action as an operation of the key-value service."""
    match action:
        case PutAction(key, value):
            return kv.encode_put(key, value)
        case GetAction(key):
            return kv.encode_get(key)
        case DeleteAction(key):
            return kv.encode_delete(key)
        case CasAction(key, expected, new):
            return kv.encode_cas(key, expected, new)
        case RangeAction(start, end):
            return kv.encode_range(start, end)


def decoded(action: Action, value: bytes) -> tuple[Observed, int]:
    """Decode the action's result.  Return it with the revision of the write, which is 0 if nothing was written."""
    match action:
        case PutAction():
            return None, kv.decode_put(value)
        case GetAction():
            return _value(kv.decode_get(value)), 0
        case DeleteAction():
            deletion = kv.decode_delete(value)
            return deletion.deleted, deletion.revision if deletion.deleted else 0
        case CasAction():
            swap = kv.decode_cas(value)
            has_written = swap.swapped and (action.new is not None or swap.previous is not None)
            return Swap(swap.swapped, _value(swap.previous)), swap.revision if has_written else 0
        case RangeAction():
            found = kv.decode_range(value)
            return Listing(tuple((key, entry.value) for key, entry in found.items), found.more), 0


def _value(entry: kv.Entry | None) -> bytes | None:
    return None if entry is None else entry.value
