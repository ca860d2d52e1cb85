"""Imports another store's keys, with their revisions, versions and leases, into a store that has never been written to.

An import consists of many operations.  Until it ends, the store refuses everything else, so no client sees a partial
copy.  The history is not imported: a watch either continues after the imported revision or is told to read again.
"""

from bft.kv import operations as op
from bft.kv.records import (
    EXPIRY_QUEUE,
    HEADER,
    KEYS_OF_LEASE,
    LEASES,
    MISSING_LEASES,
    NUMBER,
    TABLE,
    TENANTS,
    TURNS,
    VALUES,
    within,
)
from bft.kv.table import KeyTable
from bft.kv.types import first_position, last_position
from bft.protocol.rules.limits import SHORT_VALUE_BYTES_MAX
from bft.protocol.rules.refusals import RefusalKind


def begin(table: KeyTable, asked: op.ImportBegin) -> bool:
    """Start an import.  Return False if the operation must be repeated to finish clearing an unfinished import."""
    head = table.head
    if table.ctx.lost_offsets or (not head.is_importing and (head.revision > 1 or table.expiry.count)):
        raise RefusalKind.IMPORT_NOT_EMPTY.error()
    head.is_importing = True
    head.revision = asked.revision
    head.floor = last_position(asked.revision)
    head.compacted = 0
    for prefix in (TABLE, VALUES, KEYS_OF_LEASE, MISSING_LEASES, LEASES, EXPIRY_QUEUE, TURNS, TENANTS):
        for place, _ in table.store.range(*within(prefix)):
            if table.is_spent:
                return False
            table.store.delete(place)
    return True


def add(table: KeyTable, asked: op.Import, *, leases_max: int) -> None:
    """Import keys and leases.  A key may arrive before its lease, so that the ttl can start as late as possible."""
    _require_import(table, asked.revision)
    store = table.store
    taken: dict[int, int] = {}  # for each revision, the number of positions that have a long value
    for each in asked.keys:
        if not each.create_revision <= each.mod_revision <= asked.revision or table.get(each.key) is not None:
            raise RefusalKind.IMPORTED_KEY_INVALID.error()
        position = first_position(each.mod_revision)
        size = len(each.value)
        if size > SHORT_VALUE_BYTES_MAX:
            position = _take_position(table, each.mod_revision, taken)
            store.put(VALUES + NUMBER.pack(position), each.value)
        header = HEADER.pack(position, each.create_revision, each.version, each.lease, size, 0, 0, *[position] * 3)
        store.put(TABLE + each.key, header + each.value if size <= SHORT_VALUE_BYTES_MAX else header, size)
        if each.lease:
            table.expiry.attach(each.key, each.lease, b"")
            if table.expiry.find(each.lease) is None:
                store.put(MISSING_LEASES + each.lease.to_bytes(8, signed=True), b"")
    for lease, ttl_ns in asked.leases:
        table.expiry.grant(lease, ttl_ns, asked.holder, leases_max=leases_max)
        store.delete(MISSING_LEASES + lease.to_bytes(8, signed=True))


def end(table: KeyTable, asked: op.ImportEnd) -> None:
    """Finish the import and open the store to clients.  Raises ApplicationError if a key's lease was not imported."""
    _require_import(table, asked.revision)
    if next(table.store.range(*within(MISSING_LEASES)), None) is not None:
        raise RefusalKind.IMPORTED_LEASE_MISSING.error()
    table.head.is_importing = False


def _require_import(table: KeyTable, revision: int) -> None:
    if not table.head.is_importing or table.head.revision != revision:
        raise RefusalKind.IMPORT_NOT_BEGUN.error(revision=revision)


def _take_position(table: KeyTable, revision: int, taken: dict[int, int]) -> int:
    """Allocate a position in the revision that no long value is using yet."""
    if revision not in taken:  # counted once, because a count pays for each of the operation's own writes
        first, last = (NUMBER.pack(position) for position in (first_position(revision), last_position(revision)))
        taken[revision] = table.store.count(*within(VALUES, first, last))[0]
    position = first_position(revision) + taken[revision]
    taken[revision] += 1
    if position == last_position(revision):
        raise RefusalKind.IMPORTED_REVISION_FULL.error()
    return position
