"""Entries, operations, results and limits of the key-value service."""

from dataclasses import dataclass
from enum import IntEnum, unique
from typing import Final, Self

KEY_BYTES_MAX: Final = 2048
VALUE_BYTES_MAX: Final = 3 << 19  # 1.5 MiB, what etcd takes by default
RANGE_LIMIT_MAX: Final = 1000
RANGE_BYTES_MAX: Final = 1 << 20  # of a page; a single entry may go past it
TXN_COMPARES_MAX: Final = 128
TXN_OPERATIONS_MAX: Final = 128  # in each branch
TXN_RESULT_BYTES_MAX: Final = 7 << 18  # of what the reads of a transaction return, about
TTL_NS_MAX: Final = 10**18  # 31 years
LEASE_MAX: Final = (1 << 63) - 1
OF_LEASE: Final = 1 << 63  # what ends a key is a time, or from here on a lease: this and its number


def prefix_end(prefix: bytes) -> bytes | None:
    """Return the end of the range of the keys that start with `prefix`; None: there is nothing behind them."""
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
    POSITION = 16  # a query only


@unique
class Target(IntEnum):
    """The part of an entry that a transaction compares."""

    VALUE = 0
    VERSION = 1
    CREATE_REVISION = 2
    MOD_REVISION = 3
    CHANGES = 4  # not of an entry: whether a range of keys has changed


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
    EXPIRE = 2  # its time or its lease was over


@dataclass(frozen=True, slots=True)
class Entry:
    """The value of a key and its revisions; `version` counts its writes since it was created."""

    value: bytes
    mod_revision: int
    create_revision: int
    version: int
    expires_ns: int | None = None  # time of the service's clock at which the key expires; None: never
    lease: int = 0  # the lease with which the key ends; 0: none

    @classmethod
    def of(cls, mod_revision: int, create_revision: int, version: int, value: bytes, end: int | None = None) -> Self:
        """The entry of these fields; `end` is a time, or a lease from `OF_LEASE` on."""
        if end is None or end < OF_LEASE:
            return cls(value, mod_revision, create_revision, version, end)
        return cls(value, mod_revision, create_revision, version, lease=end - OF_LEASE)


@dataclass(frozen=True, slots=True)
class DeleteResult:
    """Whether the key was there, and the revision of its deletion (0 if it was not)."""

    deleted: bool
    revision: int


@dataclass(frozen=True, slots=True)
class DeleteRangeResult:
    """How many keys were removed, and the revision of that (0 if there were none).

    `next` is the key at which to go on if one operation could not remove all, otherwise None.
    """

    deleted: int
    revision: int
    next: bytes | None


@dataclass(frozen=True, slots=True)
class LeaseStatus:
    """How long a lease lasts at least, how long it was granted for, both in seconds, and the first of its keys.

    `next` is the key at which to go on if it has more keys, otherwise None.
    """

    remaining: float
    ttl: float
    keys: tuple[bytes, ...]
    next: bytes | None


@dataclass(frozen=True, slots=True)
class Leases:
    """Leases in the order of their numbers; `next` is the number at which to go on if there are more, else None."""

    leases: tuple[int, ...]
    next: int | None


@dataclass(frozen=True, slots=True)
class RangeResult:
    """Entries in key order, as of one revision of the store.

    `next` is the key at which to go on if the limit or the result's size ended the range early, otherwise None.
    """

    items: tuple[tuple[bytes, Entry], ...]
    next: bytes | None
    revision: int  # of the last write to the store; 0: there was none

    @property
    def more(self) -> bool:
        """Whether the range was ended early."""
        return self.next is not None


@dataclass(frozen=True, slots=True)
class CasResult:
    """Whether the key had the expected value, the revision of the write (0 if none), and the entry before it."""

    swapped: bool
    revision: int
    previous: Entry | None


_RELATIONS: Final = {
    "==": Relation.EQUAL,
    "!=": Relation.NOT_EQUAL,
    "<": Relation.LESS,
    ">": Relation.GREATER,
}


@dataclass(frozen=True, slots=True)
class Compare:
    """One condition of a transaction.  A key that is not there has no value (None), and 0 for its numbers.

    The relations are "==", "!=", "<" and ">"; ValueError for any other.
    """

    key: bytes
    target: Target
    relation: Relation
    operand: bytes | int | None
    end: bytes | None = None  # of the range that `unchanged` is about

    @classmethod
    def exists(cls, key: bytes) -> Self:
        return cls(key, Target.VERSION, Relation.GREATER, 0)

    @classmethod
    def absent(cls, key: bytes) -> Self:
        return cls(key, Target.VERSION, Relation.EQUAL, 0)

    @classmethod
    def value(cls, key: bytes, relation: str, operand: bytes | None) -> Self:
        return cls(key, Target.VALUE, _relation(relation), operand)

    @classmethod
    def version(cls, key: bytes, relation: str, operand: int) -> Self:
        return cls(key, Target.VERSION, _relation(relation), operand)

    @classmethod
    def create_revision(cls, key: bytes, relation: str, operand: int) -> Self:
        return cls(key, Target.CREATE_REVISION, _relation(relation), operand)

    @classmethod
    def mod_revision(cls, key: bytes, relation: str, operand: int) -> Self:
        return cls(key, Target.MOD_REVISION, _relation(relation), operand)

    @classmethod
    def unchanged(cls, start: bytes, end: bytes | None, revision: int) -> Self:
        """No key of start <= key < end (None: to the last key) was written or removed after ``revision``.

        Never holds if one was.  May fail to hold although none was, if the store no longer knows the changes since
        then, or has to look at too many of them: read the range again, and use the revision of that.
        """
        return cls(start, Target.CHANGES, Relation.EQUAL, revision, end)


def _relation(text: str) -> Relation:
    if text not in _RELATIONS:
        raise ValueError(f"a relation is one of {' '.join(_RELATIONS)}, not {text}")
    return _RELATIONS[text]


@dataclass(frozen=True, slots=True)
class Put:
    """Part of a transaction: write.  The key is removed after `ttl` seconds, or when `lease` is over, if given."""

    key: bytes
    value: bytes
    ttl: float | None = None
    lease: int = 0


@dataclass(frozen=True, slots=True)
class Get:
    """Part of a transaction: read one key."""

    key: bytes


@dataclass(frozen=True, slots=True)
class Delete:
    """Part of a transaction: remove one key."""

    key: bytes


@dataclass(frozen=True, slots=True)
class DeleteRange:
    """Part of a transaction: remove start <= key < end (None: to the last key).

    Either all of them, or the transaction is refused with `too_much_work`: that many fit in no single operation.
    """

    start: bytes = b""
    end: bytes | None = None


@dataclass(frozen=True, slots=True)
class Range:
    """Part of a transaction: read start <= key < end (None: to the last key)."""

    start: bytes = b""
    end: bytes | None = None
    limit: int = RANGE_LIMIT_MAX


TxnOperation = Put | Get | Delete | DeleteRange | Range
TxnPart = int | Entry | DeleteResult | DeleteRangeResult | RangeResult | None


@dataclass(frozen=True, slots=True)
class TxnResult:
    """Which branch a transaction took, what its operations returned, and its revision (0 if it wrote nothing)."""

    succeeded: bool
    results: tuple[TxnPart, ...]
    revision: int


@dataclass(frozen=True, slots=True)
class Event:
    """One change of one key.  Events of one operation have one revision."""

    revision: int
    kind: EventKind
    key: bytes
    entry: Entry | None  # what was written; None unless it is a PUT
    previous: Entry | None = None  # what the key had before, if that was asked for and is known: see `encode_events`


@dataclass(frozen=True, slots=True)
class Events:
    """Events in the order of their revisions, all of a revision together; `next` is the revision to ask for next."""

    events: tuple[Event, ...]
    next: int
    expiring: bool  # whether the store holds keys that expire, or leases


@dataclass(frozen=True, slots=True)
class StoreStatus:
    """The revisions that the store knows, and how much in it expires."""

    revision: int  # of the last write; 0: there was none
    oldest: int  # the first revision whose events are all still known
    expiring: int  # keys with a ttl, and leases
