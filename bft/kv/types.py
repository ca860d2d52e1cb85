"""Entries, operations, results and limits of the key-value service."""

from dataclasses import dataclass
from enum import IntEnum, unique
from typing import Final, Self

KEY_BYTES_MAX: Final = 2048
VALUE_BYTES_MAX: Final = 3 << 19  # 1.5 MiB, etcd's default limit
RANGE_LIMIT_MAX: Final = 1000
RANGE_BYTES_MAX: Final = 1 << 20  # of a page; a single entry may exceed the limit
TXN_COMPARES_MAX: Final = 128
TXN_OPERATIONS_MAX: Final = 128  # in each branch
TXN_RESULT_BYTES_MAX: Final = 7 << 18  # of the results of a transaction's reads, about
TTL_NS_MAX: Final = 10**18  # 31 years
LEASE_MAX: Final = (1 << 63) - 1
OF_LEASE: Final = 1 << 63  # a key's end is a time or, from here on, a lease: OF_LEASE + the lease's number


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
    EXPIRE = 2  # the key's ttl or lease expired


@dataclass(frozen=True, slots=True)
class Entry:
    """The value and the revisions of a key; `version` counts the writes since the key was created."""

    value: bytes
    mod_revision: int
    create_revision: int
    version: int
    expires_ns: int | None = None  # time of the service's clock at which the key expires; None: never
    lease: int = 0  # the key's lease; 0: none

    @classmethod
    def of(cls, mod_revision: int, create_revision: int, version: int, value: bytes, end: int | None = None) -> Self:
        """The entry with the given fields; `end` is a time, or a lease from `OF_LEASE` on."""
        if end is None or end < OF_LEASE:
            return cls(value, mod_revision, create_revision, version, end)
        return cls(value, mod_revision, create_revision, version, lease=end - OF_LEASE)


@dataclass(frozen=True, slots=True)
class DeleteResult:
    """Whether the key existed, and the revision of the deletion (0 if the key did not exist)."""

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
    """A lease's minimum remaining time and granted ttl, both in seconds, and the lease's first keys.

    `next` is the key at which to continue if the lease has more keys, otherwise None.
    """

    remaining: float
    ttl: float
    keys: tuple[bytes, ...]
    next: bytes | None


@dataclass(frozen=True, slots=True)
class Leases:
    """Leases by ascending number; `next` is the number at which to continue if there are more, otherwise None."""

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
    """Whether the key had the expected value, the revision of the write (0 if none), and the previous entry."""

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
    """One condition of a transaction.  A missing key has no value (None), and 0 as version and revisions.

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

        Never holds if a key changed.  May fail to hold although no key changed, if the store no longer knows the
        changes since then, or has to search too many changes: read the range again, and use the new revision.
        """
        return cls(start, Target.CHANGES, Relation.EQUAL, revision, end)


def _relation(text: str) -> Relation:
    if text not in _RELATIONS:
        raise ValueError(f"a relation is one of {' '.join(_RELATIONS)}, not {text}")
    return _RELATIONS[text]


@dataclass(frozen=True, slots=True)
class Put:
    """Part of a transaction: write.  The key is removed after `ttl` seconds, or when `lease` ends, if given."""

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

    Removes all keys, or the transaction is refused with `too_much_work`: that many keys fit in no single operation.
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
    """The branch that a transaction took, the operations' results, and the revision (0 if nothing was written)."""

    succeeded: bool
    results: tuple[TxnPart, ...]
    revision: int


@dataclass(frozen=True, slots=True)
class Event:
    """A change of one key.  The events of an operation have the same revision."""

    revision: int
    kind: EventKind
    key: bytes
    entry: Entry | None  # the written entry; None except for a PUT
    previous: Entry | None = None  # the key's previous entry, if asked for and known: see `encode_events`


@dataclass(frozen=True, slots=True)
class Events:
    """Events in revision order, all events of a revision together; `next` is the revision to ask for next."""

    events: tuple[Event, ...]
    next: int
    expiring: bool  # whether the store holds keys that expire, or leases


@dataclass(frozen=True, slots=True)
class StoreStatus:
    """The revisions that the store knows, and how many keys and leases expire."""

    revision: int  # of the last write; 0: there was none
    oldest: int  # the first revision whose events are all still known
    expiring: int  # keys with a ttl, and leases
