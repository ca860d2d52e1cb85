"""The operations that may change the store, but for transactions and imports."""

from msgspec import Struct

from bft.kv import operations as op
from bft.kv.records import header_of, owner_of
from bft.kv.table import KeyTable
from bft.kv.types import CasResult, DeleteRangeResult, DeleteResult, LeaseResult, RevokeResult
from bft.rules.limits import ALARMS_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX
from bft.rules.refusals import RefusalKind


class Write(Struct, frozen=True, gc=False):
    """A put that cannot be refused any more, with the arguments of `KeyTable.put`."""

    key: bytes
    value: bytes
    end: int
    owner: bytes
    is_foreign: bool

    def apply(self, table: KeyTable) -> int:
        """Return the revision."""
        table.put(self.key, self.value, self.end, self.owner, is_foreign=self.is_foreign)
        return table.head.revision


def resolve(table: KeyTable, put: op.Put) -> Write:
    """Check a put, and look up what the put keeps.  Raises ApplicationError."""
    if not 0 < len(put.key) <= KEY_BYTES_MAX:
        raise RefusalKind.KEY_LENGTH.error(bytes_max=KEY_BYTES_MAX, length=len(put.key))
    if len(put.value) > VALUE_BYTES_MAX:
        raise RefusalKind.VALUE_LENGTH.error(bytes_max=VALUE_BYTES_MAX, length=len(put.value))
    if (put.ttl_ns is not None) + bool(put.lease) + put.keep_lease > 1 or (put.keep_value and put.value):
        raise RefusalKind.PUT_AMBIGUOUS.error()
    require_no_alarm(table)
    table.store.charge(table.store.rules.prices.put)
    value = put.value
    name = table.ctx.client_name.encode()
    end, owner = (put.lease, b"") if put.ttl_ns is None else (table.expiry.after(put.ttl_ns), name)
    if put.keep_value or put.keep_lease:
        stored = table.get(put.key)
        if stored is None:
            raise RefusalKind.KEY_MISSING.error()
        if put.keep_value:
            value = table.entry(stored).value
            table.store.charge(table.store.rules.prices.kept_byte * len(value))
        if put.keep_lease:
            end = header_of(stored).end
            owner = owner_of(stored)
    return Write(put.key, value, end, owner, bool(end and not owner) and table.expiry.live(end).holder != name)


def require_no_alarm(table: KeyTable) -> None:
    """Raise ApplicationError while an alarm is set."""
    if table.head.alarms:
        raise RefusalKind.ALARM_SET.error()


def put(table: KeyTable, asked: op.Put) -> int:
    """Write a key; return the revision."""
    return resolve(table, asked).apply(table)


def delete(table: KeyTable, asked: op.Delete) -> DeleteResult:
    """Remove a key."""
    return DeleteResult(table.delete(asked.key, table.get(asked.key)), table.head.revision)


def delete_range(table: KeyTable, asked: op.DeleteRange, *, whole: bool = False) -> DeleteRangeResult:
    """Remove as many keys as one operation may; if `whole`, remove all or let the store refuse the operation."""
    deleted = 0
    for key, stored in table.range(asked.start, asked.end):
        if not whole and table.is_spent:
            return DeleteRangeResult(deleted, table.head.revision, key)
        deleted += table.delete(key, stored)
    return DeleteRangeResult(deleted, table.head.revision, None)


def compare_and_swap(table: KeyTable, asked: op.Cas) -> CasResult:
    """Replace the expected value."""
    stored = table.get(asked.key)
    previous = None if stored is None else table.entry(stored)
    is_expected = asked.expected == (None if previous is None else previous.value)
    if is_expected and asked.new is None:
        table.delete(asked.key, stored)
    elif is_expected and asked.new is not None:
        put(table, op.Put(asked.key, asked.new, asked.ttl_ns))
    return CasResult(is_expected, table.head.revision, previous)


def keep_alive(table: KeyTable, asked: op.LeaseKeepAlive) -> LeaseResult:
    """Begin a lease's ttl anew."""
    found = table.expiry.live(asked.lease)
    table.expiry.move(asked.lease, found, table.expiry.after(found.ttl_ns))
    return LeaseResult(found.ttl_ns, table.head.revision)


def revoke(table: KeyTable, asked: op.LeaseRevoke) -> RevokeResult:
    """End a lease, or go on with a lease that is over, and remove as many of its keys as one operation may."""
    found = table.expiry.find(asked.lease)
    if found is None:
        raise RefusalKind.LEASE_MISSING.error(lease=asked.lease)
    removed, more = table.end_lease(asked.lease, found)
    return RevokeResult(removed, table.head.revision, more)


def compact(table: KeyTable, asked: op.Compact) -> int:
    """Give up the history before a revision; return the store's revision."""
    revision = asked.revision
    head = table.head
    if revision > head.revision:
        raise RefusalKind.FUTURE_REVISION.error(revision=revision, current=head.revision)
    if revision <= (compacted := table.history.compacted(table.ctx.grants)):
        raise RefusalKind.COMPACTED.error(revision=revision, oldest=compacted)
    table.compact(revision)
    return head.revision


def alarm(table: KeyTable, asked: op.Alarm) -> bool:
    """Set or clear an alarm; return whether the alarm was set before."""
    before = table.head.alarms
    table.head.alarms = tuple(sorted({*before, asked.number} if asked.is_set else {*before} - {asked.number}))
    if len(table.head.alarms) > ALARMS_MAX:
        raise RefusalKind.TOO_MANY_ALARMS.error(alarms_max=ALARMS_MAX)
    return asked.number in before
