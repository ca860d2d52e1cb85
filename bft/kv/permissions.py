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
        if (lease := _lease_of(opcode, arguments)) is not None:
            _permit_lease(view, view.grants, *lease)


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


def _lease_of(opcode: int, arguments: list[Any]) -> tuple[Access, int] | None:
    """Return the right that an operation needs on a lease's keys, and the lease as an end."""
    match opcode, *arguments:
        case (Opcode.PUT, _, _, int(end)) | (Opcode.CAS, _, _, _, int(end)) if end >= OF_LEASE:
            return "write", end
        case (Opcode.LEASE_KEEP_ALIVE | Opcode.LEASE_REVOKE, lease) if 0 < lease < OF_LEASE:
            return "write", OF_LEASE + lease
        case (Opcode.LEASE_STATUS, lease, *_) if 0 < lease < OF_LEASE:
            return "read", OF_LEASE + lease
    return None


def _permit_lease(view: LiveView, grants: Grants, access: Access, end: int) -> None:
    """A lease belongs to the clients that may write all the lease's keys; a lease without keys, to the grantor.

    The rule holds for a write with the lease, too: otherwise any client could attach its own key, after which
    the holder may not keep the lease alive.  The error names no key, because the client may not know the key.
    """
    if grants.may(access, *_EVERYTHING):
        return
    keys = [grants.may(access, *_only(key)) for key in view.keys_of(end, b"")]
    if not all(keys or [view.holder(end) in {None, grants.name.encode()}]):
        raise OperationRefused(DENIED, f"{grants.name} has no right to {access} all keys of lease {end - OF_LEASE}")
