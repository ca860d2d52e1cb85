"""The rights that each operation of the key-value service requires, as described in docs/operating/rights.md."""

from typing import Final

from bft.errors import ApplicationError
from bft.kv import operations as op
from bft.kv.table import KeyTable
from bft.protocol.contract.grants import ROOT, Access, Grants
from bft.protocol.rules.refusals import RefusalKind

_Need = tuple[Access, bytes, bytes | None]
_EVERYTHING: Final = (b"", None)


def permit(table: KeyTable, asked: op.Operation | op.Compare) -> None:
    """Raise ApplicationError unless the client has the rights for an operation or a condition.

    Each part of a transaction, in both branches, is checked as a separate operation.
    """
    grants = table.ctx.grants
    if grants is None:
        return
    if isinstance(asked, op.Alarm | op.ImportBegin | op.Import | op.ImportEnd):
        table.ctx.require(ROOT)
    for need in _needs(grants, asked):
        grants.permit(*need)
    _permit_lease(table, grants, asked)


def permit_keys(operation: bytes, grants: Grants | None) -> None:
    """Make those checks of `permit` that do not depend on the state, for a gateway.  Raises ApplicationError."""
    if grants is None:
        return
    try:
        asked = op.decode(operation)
    except ApplicationError:  # the replicas may run a later release
        return
    parts: list[op.Operation | op.Compare | op.Nested] = [asked]
    if isinstance(asked, op.Txn):
        for compares, then, otherwise in ((asked.compares, asked.then, asked.otherwise), *asked.nested):
            parts += [*compares, *then, *otherwise]
    for part in parts:
        if not isinstance(part, op.Nested):
            for need in _needs(grants, part):
                grants.permit(*need)


def _needs(grants: Grants, asked: op.Operation | op.Compare) -> list[_Need]:
    needs: list[_Need] = []
    match asked:
        case op.Get(key) | op.Compare(key=key, end=b""):
            needs = [("read", *_only(key))]
        case op.Put(key) | op.Delete(key):
            needs = [("write", *_only(key))]
        case op.Cas(key):
            needs = [("write", *_only(key)), ("read", *_only(key))]
        case op.DeleteRange(start, end):
            needs = [("write", start, end)]
        case op.Range(start, end) | op.Events(_, start, end) | op.Compare(key=start, end=end) | op.Status((start, end)):
            needs = [("read", start, end)]
        case op.LeaseGrant() | op.LeaseNew() | op.Compact() if grants.writes:
            pass
        case op.Txn() | op.Status() | op.LeaseKeepAlive() | op.LeaseRevoke() | op.LeaseStatus():
            pass
        case _:  # listing all leases, any new operation, or a lease or compaction by a client that cannot write
            needs = [("write", *_EVERYTHING), ("read", *_EVERYTHING)]
    return needs


def _only(key: bytes) -> tuple[bytes, bytes]:
    return key, key + b"\0"


def _permit_lease(table: KeyTable, grants: Grants, asked: op.Operation | op.Compare) -> None:
    """Check the rights for an operation on a lease.  Errors never mention a key, which the client may not know."""
    match asked:
        case op.Put(lease=lease) if lease:
            _permit_holder(table, grants, lease)
        case op.LeaseKeepAlive(lease) | op.LeaseRevoke(lease) if not grants.may("write", *_EVERYTHING):
            _permit_holder(table, grants, lease)
        case op.LeaseStatus(lease) if not grants.may("read", *_EVERYTHING):
            found = table.expiry.find(lease)
            has_keys = next(table.expiry.keys_of(lease), None) is not None
            is_own = found is None or found.holder == grants.name.encode()
            if not (_may_use_keys(table, grants, "read", lease) if has_keys else is_own):
                raise RefusalKind.LEASE_KEYS_DENIED.error(name=grants.name, access="read", lease=lease)


def _permit_holder(table: KeyTable, grants: Grants, lease: int) -> None:
    """Check that the client granted the lease, and can still write all keys that it attached to it.

    The outcome therefore never depends on what other clients have written.  A missing lease is refused later, by the
    operation itself.
    """
    found = table.expiry.find(lease)
    if found is not None and found.holder != grants.name.encode():
        raise RefusalKind.LEASE_OF_ANOTHER.error(lease=lease, name=grants.name)
    if found is None or grants.may("write", *_EVERYTHING):
        return
    if not _may_use_keys(table, grants, "write", lease):
        raise RefusalKind.LEASE_KEYS_DENIED.error(name=grants.name, access="write", lease=lease)


def _may_use_keys(table: KeyTable, grants: Grants, access: Access, lease: int) -> bool:
    """Return whether the client may read all keys of a lease, or write all keys that the holder attached.

    This reads only one key from each granted range.
    """
    table.store.surcharge(table.store.rules.prices.lease_check)
    start: bytes | None = b""
    while start is not None and (key := next(table.expiry.keys_of(lease, start, foreign=access == "read"), None)):
        granted = grants.around(access, key)
        if granted is None:
            return False
        start = granted[1]
    return True
