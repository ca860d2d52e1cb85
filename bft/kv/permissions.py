"""The keys that each operation of the key-value service needs, as docs/rights.md says."""

from collections.abc import Iterator
from typing import Any, Final

from bft.kv.table import LiveView
from bft.kv.types import OF_LEASE, Opcode
from bft.service import DENIED, Access, Grants, OperationRefused

_Need = tuple[Access, bytes, bytes | None]
_EVERYTHING: Final = (b"", None)


def permit(view: LiveView, opcode: int, arguments: list[Any]) -> None:
    """Raise OperationRefused unless the client has the rights for an operation whose arguments are of the right types.

    The parts of a transaction are operations of their own, in both branches.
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
        case _:  # a lease of one who writes no key, a list of all leases, a compaction, and what has no place here yet
            yield "write", *_EVERYTHING
            yield "read", *_EVERYTHING


def _only(key: bytes) -> tuple[bytes, bytes]:
    return key, key + b"\0"


def _lease_of(opcode: int, arguments: list[Any]) -> tuple[Access, int] | None:
    """Return the lease that an operation uses, as an end, and the right that it takes on the lease's keys."""
    match opcode, *arguments:
        case (Opcode.PUT, _, _, int(end)) | (Opcode.CAS, _, _, _, int(end)) if end >= OF_LEASE:
            return "write", end
        case (Opcode.LEASE_KEEP_ALIVE | Opcode.LEASE_REVOKE, lease) if 0 < lease < OF_LEASE:
            return "write", OF_LEASE + lease
        case (Opcode.LEASE_STATUS, lease, *_) if 0 < lease < OF_LEASE:
            return "read", OF_LEASE + lease
    return None


def _permit_lease(view: LiveView, grants: Grants, access: Access, end: int) -> None:
    """A lease belongs to those who may write all its keys and, while it has none, to the client that began it.

    This holds for a write with the lease, too: otherwise anybody could put a key of his own there, after which the
    holder may not keep the lease alive any more.  The error does not name a key, because the client may not know it.
    """
    if grants.may(access, *_EVERYTHING):
        return
    keys = [grants.may(access, *_only(key)) for key in view.keys_of(end, b"")]
    if not all(keys or [view.holder(end) in {None, grants.name.encode()}]):
        raise OperationRefused(DENIED, f"{grants.name} has no right to {access} all keys of lease {end - OF_LEASE}")
