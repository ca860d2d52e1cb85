"""The keys that each operation of the key-value service needs, as docs/rights.md says."""

from collections.abc import Iterator
from typing import Any, Final

from bft.kv.table import LiveView
from bft.kv.types import OF_LEASE, Opcode
from bft.service import DENIED, Access, Grants, OperationRefused

_Need = tuple[Access, bytes, bytes | None]
_EVERYTHING: Final = (b"", None)


def permit(view: LiveView, opcode: int, arguments: list[Any]) -> None:
    """Raise OperationRefused unless the client has the rights for an operation; the arguments' types are valid.

    Each part of a transaction, in both branches, is checked as a separate operation.
    """
    if view.grants is not None:
        for need in _needs(view.grants, opcode, arguments):
            view.grants.permit(*need)
        _permit_lease(view, view.grants, opcode, arguments)


def _needs(grants: Grants, opcode: int, arguments: list[Any]) -> Iterator[_Need]:
    match opcode, *arguments:
        case (Opcode.GET, key):
            yield "read", *_only(key)
        case (Opcode.PUT | Opcode.DELETE, key, *_):
            yield "write", *_only(key)
        case (Opcode.CAS, key, *_):
            yield "write", *_only(key)
            yield "read", *_only(key)
        case (Opcode.DELETE_RANGE, start, end):
            yield "write", start, end
        case (Opcode.RANGE, start, end, _) | (Opcode.EVENTS, _, start, end, *_):
            yield "read", start, end
        case (Opcode.LEASE_GRANT, *_) if grants.writes:
            pass
        case (Opcode.TXN | Opcode.STATUS | Opcode.LEASE_KEEP_ALIVE | Opcode.LEASE_REVOKE | Opcode.LEASE_STATUS, *_):
            pass
        case _:  # a lease for a client that may write no key, a list of all leases, a compaction, any new opcode
            yield "write", *_EVERYTHING
            yield "read", *_EVERYTHING


def _only(key: bytes) -> tuple[bytes, bytes]:
    return key, key + b"\0"


def _permit_lease(view: LiveView, grants: Grants, opcode: int, arguments: list[Any]) -> None:
    """Check an operation that names a lease.  No error names a key, because the client may not know the key."""
    match opcode, *arguments:
        case (Opcode.PUT, _, _, int(end)) | (Opcode.CAS, _, _, _, int(end)) if end >= OF_LEASE:
            _permit_holder(view, grants, end)
        case (Opcode.LEASE_KEEP_ALIVE | Opcode.LEASE_REVOKE, lease) if 0 < lease < OF_LEASE:
            if not grants.may("write", *_EVERYTHING):
                _permit_holder(view, grants, OF_LEASE + lease)
        case (Opcode.LEASE_STATUS, lease, *_) if 0 < lease < OF_LEASE and not grants.may("read", *_EVERYTHING):
            keys = [grants.may("read", *_only(key)) for key in view.keys_of(OF_LEASE + lease, b"")]
            if not all(keys or [view.holder(OF_LEASE + lease) in {None, grants.name.encode()}]):
                raise OperationRefused(DENIED, f"{grants.name} has no right to read all keys of lease {lease}")


def _permit_holder(view: LiveView, grants: Grants, end: int) -> None:
    """A lease belongs to the name that granted the lease, while the name may write the keys that the name attached.

    So the outcome depends on nothing that another name has written.  A lease without a holder is missing or revoked,
    and the operation itself refuses such a lease.
    """
    holder = view.holder(end)
    if holder and holder != grants.name.encode():
        raise OperationRefused(DENIED, f"lease {end - OF_LEASE} belongs to another name than {grants.name}")
    if not holder or grants.may("write", *_EVERYTHING):
        return
    if not all(grants.may("write", *_only(key)) for key in view.keys_of(end, b"", foreign=False)):
        raise OperationRefused(DENIED, f"{grants.name} has no right to write all keys of lease {end - OF_LEASE}")
