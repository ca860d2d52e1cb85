"""Entries, operations, results and limits of the key-value service.  A result's fields are in the order of the wire."""

from dataclasses import dataclass, replace
from datetime import timedelta
from enum import IntEnum, unique
from operator import index
from typing import Final, Self, SupportsIndex

from msgspec import Struct

from bft.rules.limits import (
    RANGE_LIMIT_MAX,
    WRITE_NUMBER_BITS,
)

# --- positions: a write's place in the history is its revision, and its number within the revision


def first_position(revision: int) -> int:
    """Return the position of the first write of a revision."""
    return revision << WRITE_NUMBER_BITS


def last_position(revision: int) -> int:
    """Return the position after all writes of a revision, and before the next revision."""
    return (revision + 1 << WRITE_NUMBER_BITS) - 1


def revision_at(position: int) -> int:
    """Return the revision that a position belongs to."""
    return position >> WRITE_NUMBER_BITS


def as_bytes(data: bytes | str) -> bytes:
    """Return a key, a value or a topic as bytes; a string stands for its UTF-8."""
    return data.encode() if isinstance(data, str) else data


def as_seconds(duration: float | timedelta) -> float:
    """Return a duration in seconds."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def prefix_end(prefix: bytes) -> bytes | None:
    """Return the end of the range of the keys that start with `prefix`; None: no key follows the range."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else None


@unique
class Opcode(IntEnum):
    """The first element of an operation."""

    PUT = 1
    GET = 2
    DELETE = 3
    RANGE = 4
    CAS = 5
    TXN = 6
    EVENTS = 7
    STATUS = 8
    LEASE_GRANT = 9
    LEASE_KEEP_ALIVE = 10
    LEASE_REVOKE = 11
    LEASE_STATUS = 12
    LEASES = 13
    DELETE_RANGE = 14
    COMPACT = 15
    ALARM = 16
    IMPORT_BEGIN = 17
    IMPORT = 18
    IMPORT_END = 19
    LEASE_NEW = 20


@unique
class Target(IntEnum):
    """The part of an entry that a transaction compares."""

    VALUE = 0
    VERSION = 1
    CREATE_REVISION = 2
    MOD_REVISION = 3
    LEASE = 4


@unique
class Relation(IntEnum):
    """The relation that must hold between the entry's part, on the left, and the operand."""

    EQUAL = 0
    NOT_EQUAL = 1
    LESS = 2
    GREATER = 3


@unique
class EventKind(IntEnum):
    """The kind of a change."""

    PUT = 0
    DELETE = 1
    EXPIRE = 2  #: the key's ttl or lease ended


# --- results ----------------------------------------------------------------------------------------------------------


class _Result(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """A result's `revision` is the store's revision after the operation: after a write, the revision of that write."""


class Entry(_Result, frozen=True):
    """The value and the revisions of a key; `version` counts the writes since the key was created."""

    value: bytes
    mod_revision: int
    create_revision: int
    version: int
    expires_ns: int | None = None  #: time of the service's clock at which the key expires; None: never
    lease: int = 0  #: the key's lease; 0: none


class DeleteResult(_Result, frozen=True):
    """Whether the key existed, and the store's revision.  The result is false if there was no such key."""

    deleted: bool
    revision: int

    def __bool__(self) -> bool:
        return self.deleted


class DeleteRangeResult(_Result, frozen=True):
    """How many keys were removed, and the store's revision.  The result is false if no key was removed.

    `next` is the key at which to go on if one operation could not remove all, otherwise None.
    """

    deleted: int
    revision: int
    next: bytes | None

    def __bool__(self) -> bool:
        return self.deleted > 0


class RangeResult(_Result, frozen=True):
    """Entries in key order, as of one moment of the store.

    `next` is the key at which to go on if the limit, the result's size or the work ended the range early, otherwise
    None.  A range at `position` reads the same moment again.
    """

    items: tuple[tuple[bytes, Entry], ...]
    next: bytes | None
    revision: int  #: the store's, also if the range is of an older revision
    position: int
    count: int | None = None  #: of all keys of the range, whatever the limit; None: not asked for
    uncounted: int = 0  #: unless 0, `count` still lacks the count of the same range at this position

    @property
    def more(self) -> bool:
        """Whether the range was ended early."""
        return self.next is not None


class CasResult(_Result, frozen=True):
    """Whether the key had the expected value, the store's revision, and the previous entry.  False unless `swapped`."""

    swapped: bool
    revision: int
    previous: Entry | None

    def __bool__(self) -> bool:
        return self.swapped


class TxnResult(_Result, frozen=True):
    """The branch that a transaction took, the results of its operations, and the store's revision.

    The result is false unless `succeeded`, that is, if the transaction took the branch `otherwise`.
    """

    succeeded: bool
    results: "tuple[TxnPart, ...]"
    revision: int

    def __bool__(self) -> bool:
        return self.succeeded


TxnPart = int | Entry | DeleteResult | DeleteRangeResult | RangeResult | TxnResult | None


class NewLease(_Result, frozen=True):
    """The number that the service chose for a lease, and the store's revision."""

    lease: int
    revision: int


class LeaseResult(_Result, frozen=True):
    """The ttl with which a lease begins or goes on, and the store's revision."""

    ttl_ns: int
    revision: int

    @property
    def ttl(self) -> float:
        """In seconds."""
        return self.ttl_ns / 1e9


class RevokeResult(_Result, frozen=True):
    """How many keys of a lease were removed, the store's revision, and whether the lease has more keys."""

    deleted: int
    revision: int
    more: bool


class LeaseStatus(_Result, frozen=True):
    """A lease's minimum remaining time and granted ttl, and the lease's first keys.

    `next` is the key at which to continue if the lease has more keys, otherwise None.
    """

    remaining_ns: int
    ttl_ns: int
    keys: tuple[bytes, ...]
    next: bytes | None

    @property
    def remaining(self) -> float:
        """In seconds."""
        return self.remaining_ns / 1e9

    @property
    def ttl(self) -> float:
        """In seconds."""
        return self.ttl_ns / 1e9


class Leases(_Result, frozen=True):
    """Some leases; `next` is the lease at which to continue if there are more, otherwise None."""

    leases: tuple[int, ...]
    expires_ns: tuple[int, ...]  # of each lease, on the agreed clock
    next: int | None


class Event(_Result, frozen=True):
    """A change of one key."""

    revision: int
    kind: EventKind
    key: bytes
    entry: Entry | None  #: the written entry; None except for a PUT
    previous: Entry | None = None  #: the key's previous entry, if asked for and not very large


class Events(_Result, frozen=True):
    """Events in revision order, all events of a revision together; `next` is the revision to ask for next."""

    events: tuple[Event, ...]
    next: int


class StoreStatus(_Result, frozen=True):
    """The store's revisions, size and alarms."""

    revision: int  #: of the last write; 1: there was none
    oldest: int  #: the first revision from which on all events of the keys in question are known and not compacted
    compacted: int  #: the revision of the last compaction that holds for this client; 0: there was none
    expiring: int  #: keys with a ttl, and leases
    keys: int
    size: int  #: of the keys and their values, in bytes as the store's limit counts them
    is_full: bool  #: the store has refused a write, and has no more space than it had then
    alarms: tuple[int, ...]  #: the numbers of the alarms that are set; while any is, the store refuses to grow
    #: The longest range around the keys in question that the client may read.
    readable: tuple[bytes, bytes | None] | None


# --- the parts of a transaction ---------------------------------------------------------------------------------------

_RELATIONS: Final = {
    "==": Relation.EQUAL,
    "!=": Relation.NOT_EQUAL,
    "<": Relation.LESS,
    ">": Relation.GREATER,
}


@dataclass(frozen=True, slots=True)
class Compare:
    """One condition of a transaction.  A missing key has no value (None), and 0 as version, revisions and lease.

    The relations are "==", "!=", "<" and ">"; ValueError for any other.
    """

    key: bytes | str
    target: Target
    relation: Relation
    operand: bytes | str | int | None
    end: bytes | str | None = b""  #: see `up_to`; empty: the condition is about the single key

    @classmethod
    def exists(cls, key: bytes | str) -> Self:
        """The key exists."""
        return cls(key, Target.VERSION, Relation.GREATER, 0)

    @classmethod
    def absent(cls, key: bytes | str) -> Self:
        """The key does not exist."""
        return cls(key, Target.VERSION, Relation.EQUAL, 0)

    @classmethod
    def value(cls, key: bytes | str, relation: str, operand: bytes | str | None) -> Self:
        """The key's value has this relation to `operand`."""
        return cls(key, Target.VALUE, _relation(relation), operand)

    @classmethod
    def version(cls, key: bytes | str, relation: str, operand: int) -> Self:
        """The number of writes since the key was created has this relation to `operand`."""
        return cls(key, Target.VERSION, _relation(relation), operand)

    @classmethod
    def create_revision(cls, key: bytes | str, relation: str, operand: int) -> Self:
        """The revision that created the key has this relation to `operand`."""
        return cls(key, Target.CREATE_REVISION, _relation(relation), operand)

    @classmethod
    def mod_revision(cls, key: bytes | str, relation: str, operand: int) -> Self:
        """The revision that last wrote the key has this relation to `operand`."""
        return cls(key, Target.MOD_REVISION, _relation(relation), operand)

    @classmethod
    def lease(cls, key: bytes | str, relation: str, operand: SupportsIndex) -> Self:
        """The number of the key's lease has this relation to `operand`, a `Lease` or its number."""
        return cls(key, Target.LEASE, _relation(relation), index(operand))

    def up_to(self, end: bytes | str | None) -> Self:
        """The same condition for every key from this key to before `end` (None: to the last key).

        As in etcd, a range without keys counts as one missing key, and no condition on values holds for such a range.
        """
        return replace(self, end=end)

    def as_prefix(self) -> Self:
        """The same condition for every key that begins with this key; see `up_to`."""
        return self.up_to(prefix_end(as_bytes(self.key)))


def _relation(text: str) -> Relation:
    if text not in _RELATIONS:
        raise ValueError(f"a relation is one of {' '.join(_RELATIONS)}, not {text}")
    return _RELATIONS[text]


@dataclass(frozen=True, slots=True)
class Put:
    """Part of a transaction: write.  The key is removed after `ttl`, or when `lease` ends, a `Lease` or its number.

    With `keep_value` or `keep_lease` the key must exist before the transaction, and keeps that value or that lease.
    """

    key: bytes | str
    value: bytes | str
    ttl: float | timedelta | None = None
    lease: SupportsIndex = 0
    keep_value: bool = False
    keep_lease: bool = False


@dataclass(frozen=True, slots=True)
class Get:
    """Part of a transaction: read one key."""

    key: bytes | str


@dataclass(frozen=True, slots=True)
class Delete:
    """Part of a transaction: remove one key."""

    key: bytes | str


@dataclass(frozen=True, slots=True)
class DeleteRange:
    """Part of a transaction: remove start <= key < end (None: to the last key).

    Removes all keys, or the transaction is refused with `too_much_work`: that many keys fit in no single operation.
    """

    start: bytes | str = b""
    end: bytes | str | None = None


@dataclass(frozen=True, slots=True)
class Range:
    """Part of a transaction: read at most `limit` (0..1000) keys of start <= key < end (None: to the last key).

    Reads the present, or the store as it was at `revision`, or at the `position` of an earlier `RangeResult`.
    """

    start: bytes | str = b""
    end: bytes | str | None = None
    limit: int = RANGE_LIMIT_MAX
    revision: int = 0
    position: int = 0
    count: bool = False
    keys_only: bool = False  #: the entries have empty values


@dataclass(frozen=True, slots=True)
class Txn:
    """Part of a transaction: a nested transaction.  Its conditions too are about the store before the first write."""

    compare: "tuple[Compare, ...] | list[Compare]" = ()
    then: "tuple[TxnOperation, ...] | list[TxnOperation]" = ()
    otherwise: "tuple[TxnOperation, ...] | list[TxnOperation]" = ()


TxnOperation = Put | Get | Delete | DeleteRange | Range | Txn  #: anything that a transaction can execute
