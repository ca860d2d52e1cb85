"""The layout of the key-value service's data in the store, and the format of a stored entry.

Numbers in keys are 8 bytes, big-endian.  A *position* combines a write's revision and its number within that revision.

    c                       the `StoreHead`
    k key                   the key's entry
    d key                   a tombstone: the key was deleted, but the history still has earlier entries
    v position              a long value, written once and kept as long as an entry or the history needs it
    h position              a history record: the events up to that position (`bft.kv.history`)
    s position              the segment of the history log that ends at that position
    i position number       a piece of that segment's index
    u                       each tenant's history account (`bft.kv.history_writer`)
    f hash                  a range of keys whose history is shorter than that of the other keys
    p tenant                the revision of the tenant's last compaction, if it did not cover all keys
    l lease                 expiry time, ttl and holder (`bft.kv.expiry`)
    x lease key             the key is attached to the lease
    m lease                 during an import: the lease has keys, but has not been imported yet
    y tenant 0 time item    the tenant's leases and keys with a ttl, ordered by expiry time
    z time tenant           the time of the tenant's next turn to expire something
    n tenant                that time, and the tenant's number of leases

A stored entry consists of a header, the name of the client that set the key's ttl (if any), and the value if it is
short.  A write therefore never reads or copies a long value, and a keys-only read never loads one.

Each event in the history contains the entry that it replaced, so the entries of a key form a chain back in time.  To
allow skipping along that chain, the header contains the positions of the writes that began the key's current runs of
16, 256 and 4096 writes.  A key that has been written n times since some revision can be found at that revision in at
most 48 + n / 4096 steps.
"""

import struct
from typing import Final, NamedTuple

from msgspec import Struct

from bft.kv.types import Entry, EventKind, revision_at
from bft.protocol.messagepack import typed_reader
from bft.protocol.rules.limits import SHORT_VALUE_BYTES_MAX

HEAD: Final = b"c"
TABLE: Final = b"k"
TOMBSTONES: Final = b"d"
VALUES: Final = b"v"
LOG: Final = b"h"
SEGMENTS: Final = b"s"
INDEX: Final = b"i"
ACCOUNTS: Final = b"u"
FLOORS: Final = b"f"
COMPACTION_OF_TENANT: Final = b"p"
LEASES: Final = b"l"
KEYS_OF_LEASE: Final = b"x"
MISSING_LEASES: Final = b"m"
EXPIRY_QUEUE: Final = b"y"
TURNS: Final = b"z"
TENANTS: Final = b"n"
# These do not count against the store's limit: the history has its own limit, and entries account for long values.
UNCOUNTED: Final = (HEAD, TOMBSTONES, VALUES, LOG, SEGMENTS, INDEX, ACCOUNTS, FLOORS, COMPACTION_OF_TENANT)

NUMBER: Final = struct.Struct(">Q")
HEADER: Final = struct.Struct(">QQQqIHBQQQ")
_SIZE: Final = struct.Struct(">32xI")


class StoreHead(Struct, array_like=True, gc=False):
    """The metadata that applies to the whole store."""

    revision: int = 1
    floor: int = 0  # the position before which events of any key may be missing
    highest_floor: int = 0  # the highest of the floors of individual ranges
    compacted: int = 0  # the revision of the last compaction of all keys
    highest_compaction: int = 0  # including compactions by individual tenants
    held: int = 0  # bytes in the log's segments
    tail: int = 0  # the position at which the log's tail begins, or 0 if the tail is empty
    tail_ns: int = 0  # the time at which the tail began
    tail_bytes: int = 0
    due_ns: int | None = None  # when to check for events that must be removed from the log
    lost_from: int = 0  # in a restored cluster, the first revision that was missing from the backup
    alarms: tuple[int, ...] = ()
    is_importing: bool = False


read_head: Final = typed_reader(StoreHead)


class EntryHeader(NamedTuple):
    """The header of a stored entry.  A tombstone has version 0, and stores the `EventKind` in `end`."""

    position: int
    create_revision: int
    version: int
    end: int  # with an owner, the time at which the key expires; otherwise the key's lease, or 0
    size: int  # the length of the value
    writes: int  # to the key, including deletions, modulo 4096
    owner_bytes: int
    run_of_16: int
    run_of_256: int
    run_of_4096: int


def header_of(stored: bytes) -> EntryHeader:
    """Decode the header of a stored entry."""
    return EntryHeader._make(HEADER.unpack_from(stored))


def next_entry(previous: bytes | None, position: int, value: bytes, end: int, owner: bytes) -> bytes:
    """Return the stored entry that follows `previous`, which may be a tombstone."""
    if previous is None:
        created = 0
        version = 0
        writes = -1
        short = 0
        middle = 0
        long = 0
    else:
        _, created, version, _, _, writes, _, short, middle, long = HEADER.unpack_from(previous)
    writes = writes + 1 & 0xFFF
    if not writes & 0xF:
        short = position
        middle = middle if writes & 0xFF else position
        long = long if writes else position
    size = len(value)
    created = created or revision_at(position)
    header = HEADER.pack(position, created, version + 1, end, size, writes, len(owner), short, middle, long)
    return header + owner + value if size <= SHORT_VALUE_BYTES_MAX else header + owner


def tombstone(previous: bytes, position: int, kind: EventKind) -> bytes:
    """Return the stored entry that marks the deletion of `previous`."""
    return HEADER.pack(position, 0, 0, kind, *HEADER.unpack(next_entry(previous, position, b"", 0, b""))[4:])


def is_tombstone(stored: bytes) -> bool:
    """Return whether a stored entry is a tombstone, that is, has version 0."""
    return stored[16:24] == b"\0\0\0\0\0\0\0\0"


def position_of(stored: bytes) -> int:
    """Return the position of the write that created a stored entry."""
    return int.from_bytes(stored[:8])


def size_of(stored: bytes) -> int:
    """Return the length of the value of a stored entry."""
    size: int = _SIZE.unpack_from(stored)[0]
    return size


def owner_of(stored: bytes) -> bytes:
    """Return the name of the client that set the ttl, or empty bytes if the key has no ttl."""
    return stored[HEADER.size : HEADER.size + header_of(stored).owner_bytes]


def value_key(stored: bytes) -> bytes | None:
    """Return the store key that holds an entry's value, or None if the value is short enough to be inline."""
    return VALUES + stored[:8] if _SIZE.unpack_from(stored)[0] > SHORT_VALUE_BYTES_MAX else None


def entry_of(stored: bytes, long_value: bytes | None) -> Entry:
    """Convert a stored entry to the form that clients see, using `long_value` as its value unless that is None."""
    position, created, version, end, _, _, owner_bytes, _, _, _ = HEADER.unpack_from(stored)
    value = stored[HEADER.size + owner_bytes :] if long_value is None else long_value
    if owner_bytes:
        return Entry(value, revision_at(position), created, version, end, 0)
    return Entry(value, revision_at(position), created, version, None, end)


def within(prefix: bytes, start: bytes = b"", end: bytes | None = None) -> tuple[bytes, bytes]:
    """Return the range of store keys for start <= key < end under a one-byte prefix."""
    return prefix + start, bytes((prefix[0] + 1,)) if end is None else prefix + end


# --- for proofs


def stored_key(key: bytes) -> bytes:
    """Return the store key under which the entry for `key` is kept, for use in proofs."""
    return TABLE + key


def decode_entry(stored: bytes, referred: tuple[bytes, bytes] | None = None) -> Entry:
    """Decode the entry in a proof.  `referred` is the proof's second key and value, if the entry has a long value.

    Raises ValueError if the bytes are not a valid entry, or if the proof does not contain the entry's value.
    The texts of these errors must never change, because a service can put them into a result.
    """
    if len(stored) < HEADER.size:
        raise ValueError("not a stored entry")
    if value_key(stored) != (referred and referred[0]):
        raise ValueError("the proof does not show the entry's value")
    entry = entry_of(stored, referred and referred[1])
    if len(entry.value) != size_of(stored):
        raise ValueError("not a stored entry")
    return entry
