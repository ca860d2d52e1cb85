"""The operations that can modify the store, except for transactions and imports."""

from msgspec import Struct

from bft.kv import operations as op
from bft.kv.records import header_of, owner_of
from bft.kv.table import KeyTable
from bft.kv.types import CasResult, DeleteRangeResult, DeleteResult, LeaseResult, RevokeResult
from bft.protocol.rules.limits import ALARMS_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX
from bft.protocol.rules.refusals import RefusalKind


class Write(Struct, frozen=True, gc=False):
    """A put that has been validated and can no longer be refused, with the arguments for `KeyTable.put`."""

    key: bytes
    value: bytes
    end: int
    owner: bytes
    is_foreign: bool

    def apply(self, table: KeyTable) -> int:
        """Perform the write and return its revision."""
        table.put(self.key, self.value, self.end, self.owner, is_foreign=self.is_foreign)
        return table.head.revision


def resolve(table: KeyTable, put: op.Put) -> Write:
    """Validate a put, and look up the existing value or lease if the put keeps it.  Raises ApplicationError."""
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
    if put.ttl_ns is None:
        end = put.lease
        owner = b""
    else:
        end = table.expiry.after(put.ttl_ns)
        owner = name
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
    has_lease = bool(end and not owner)
    is_foreign = has_lease and table.expiry.live(end).holder != name
    return Write(put.key, value, end, owner, is_foreign)


def require_no_alarm(table: KeyTable) -> None:
    """Raise ApplicationError if any alarm is set."""
    if table.head.alarms:
        raise RefusalKind.ALARM_SET.error()


def put(table: KeyTable, asked: op.Put) -> int:
    """Write a key and return the new revision."""
    return resolve(table, asked).apply(table)


def delete(table: KeyTable, asked: op.Delete) -> DeleteResult:
    """Delete a key."""
    return DeleteResult(table.delete(asked.key, table.get(asked.key)), table.head.revision)


def delete_range(table: KeyTable, asked: op.DeleteRange, *, whole: bool = False) -> DeleteRangeResult:
    """Delete as many keys in a range as one operation can.

    If `whole` is true, delete all of them; the store then refuses the operation if that is too much work.
    """
    deleted = 0
    for key, stored in table.range(asked.start, asked.end):
        if not whole and table.is_spent:
            return DeleteRangeResult(deleted, table.head.revision, key)
        deleted += table.delete(key, stored)
    return DeleteRangeResult(deleted, table.head.revision, None)


def compare_and_swap(table: KeyTable, asked: op.Cas) -> CasResult:
    """Replace or delete a key if it has the expected value."""
    stored = table.get(asked.key)
    previous = None if stored is None else table.entry(stored)
    is_expected = asked.expected == (None if previous is None else previous.value)
    if is_expected and asked.new is None:
        table.delete(asked.key, stored)
    elif is_expected and asked.new is not None:
        put(table, op.Put(asked.key, asked.new, asked.ttl_ns))
    return CasResult(is_expected, table.head.revision, previous)


def keep_alive(table: KeyTable, asked: op.LeaseKeepAlive) -> LeaseResult:
    """Renew a lease by restarting its ttl."""
    found = table.expiry.live(asked.lease)
    table.expiry.move(asked.lease, found, table.expiry.after(found.ttl_ns))
    return LeaseResult(found.ttl_ns, table.head.revision)


def revoke(table: KeyTable, asked: op.LeaseRevoke) -> RevokeResult:
    """Revoke a lease, or continue with one that has already ended, and delete as many keys as one operation can."""
    found = table.expiry.find(asked.lease)
    if found is None:
        raise RefusalKind.LEASE_MISSING.error(lease=asked.lease)
    removed, more = table.end_lease(asked.lease, found)
    return RevokeResult(removed, table.head.revision, more)


def compact(table: KeyTable, asked: op.Compact) -> int:
    """Discard the history before a revision, and return the store's current revision."""
    revision = asked.revision
    head = table.head
    if revision > head.revision:
        raise RefusalKind.FUTURE_REVISION.error(revision=revision, current=head.revision)
    compacted = table.history.compacted(table.ctx.grants)
    if revision <= compacted:
        raise RefusalKind.COMPACTED.error(revision=revision, oldest=compacted)
    table.compact(revision)
    return head.revision


def alarm(table: KeyTable, asked: op.Alarm) -> bool:
    """Set or clear an alarm, and return whether it was previously set."""
    before = table.head.alarms
    table.head.alarms = tuple(sorted({*before, asked.number} if asked.is_set else {*before} - {asked.number}))
    if len(table.head.alarms) > ALARMS_MAX:
        raise RefusalKind.TOO_MANY_ALARMS.error(alarms_max=ALARMS_MAX)
    return asked.number in before
