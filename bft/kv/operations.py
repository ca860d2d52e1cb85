"""The operations as the service reads them.  Decoding checks every type and bounds every list; no type is recursive."""

from typing import Annotated, Final, TypeAlias, get_args

from msgspec import Meta, Struct

from bft.kv.types import Opcode, Relation, Target
from bft.messagepack import typed_reader
from bft.rules.limits import (
    IMPORTED_HOLDER_LENGTH_MAX,
    IMPORTED_REVISION_MAX,
    KEY_BYTES_MAX,
    LEASE_MAX,
    RANGE_LIMIT_MAX,
    REVISION_MAX,
    TXN_COMPARES_MAX,
    TXN_NESTED_MAX,
    TXN_OPERATIONS_MAX,
    VALUE_BYTES_MAX,
)
from bft.rules.refusals import RefusalKind
from bft.rules.versions import NEWEST, RULES, Rules

_Natural: TypeAlias = Annotated[int, Meta(ge=0)]
_Lease: TypeAlias = Annotated[int, Meta(ge=-LEASE_MAX - 1, le=LEASE_MAX)]
_Limit: TypeAlias = Annotated[int, Meta(ge=0, le=RANGE_LIMIT_MAX)]
_Bound: TypeAlias = Annotated[bytes, Meta(max_length=KEY_BYTES_MAX + 1)]  # a longer bound would select the same keys
_Key: TypeAlias = Annotated[bytes, Meta(min_length=1, max_length=KEY_BYTES_MAX)]
_Value: TypeAlias = Annotated[bytes, Meta(max_length=VALUE_BYTES_MAX)]
_Imported: TypeAlias = Annotated[int, Meta(ge=1, le=IMPORTED_REVISION_MAX)]


class _Fields(Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """An array with exactly these fields, less the last fields that have a default."""


class Put(_Fields, tag=Opcode.PUT.value):
    """Write a key."""

    key: bytes
    value: bytes
    ttl_ns: int | None = None
    lease: _Lease = 0
    keep_value: bool = False
    keep_lease: bool = False


class Get(_Fields, tag=Opcode.GET.value):
    """Read a key."""

    key: bytes


class Delete(_Fields, tag=Opcode.DELETE.value):
    """Remove a key."""

    key: bytes


class Range(_Fields, tag=Opcode.RANGE.value):
    """Read a page of keys."""

    start: _Bound
    end: _Bound | None
    limit: _Limit
    revision: Annotated[int, Meta(ge=0, le=REVISION_MAX)] = 0  # 0: the present
    position: _Natural = 0  # unless 0, in place of the revision
    count: bool = False
    keys_only: bool = False


class DeleteRange(_Fields, tag=Opcode.DELETE_RANGE.value):
    """Remove keys."""

    start: _Bound
    end: _Bound | None


class Cas(_Fields, tag=Opcode.CAS.value):
    """Compare and swap."""

    key: bytes
    expected: bytes | None
    new: bytes | None
    ttl_ns: int | None = None


class Compare(_Fields):
    """A condition of a transaction."""

    target: Target
    relation: Relation
    key: _Bound
    operand: bytes | int | None
    end: _Bound | None = b""


class Nested(_Fields, tag=Opcode.TXN.value):
    """Stands for the next transaction of `Txn.nested`."""


Part: TypeAlias = Put | Get | Delete | Range | DeleteRange | Nested
_Compares: TypeAlias = Annotated[list[Compare], Meta(max_length=TXN_COMPARES_MAX)]
_Branch: TypeAlias = Annotated[list[Part], Meta(max_length=TXN_OPERATIONS_MAX)]
Branches: TypeAlias = tuple[_Compares, _Branch, _Branch]


class Txn(_Fields, tag=Opcode.TXN.value):
    """A transaction, and the nested transactions in pre-order."""

    compares: _Compares
    then: _Branch
    otherwise: _Branch
    nested: Annotated[tuple[Branches, ...], Meta(max_length=TXN_NESTED_MAX)] = ()


class Events(_Fields, tag=Opcode.EVENTS.value):
    """Read the history."""

    since: Annotated[int, Meta(ge=1)]
    start: _Bound
    end: _Bound | None
    previous: bool = False
    until: _Natural = 0  # the last revision; 0: the present


class Status(_Fields, tag=Opcode.STATUS.value):
    """Read the store's status; if keys are given, the client must be allowed to read the keys."""

    keys: tuple[_Bound, _Bound | None] | None = None


class LeaseGrant(_Fields, tag=Opcode.LEASE_GRANT.value):
    """Grant the lease with this number."""

    lease: _Lease
    ttl_ns: int


class LeaseNew(_Fields, tag=Opcode.LEASE_NEW.value):
    """Grant a lease with a number that the service chooses."""

    ttl_ns: int


class LeaseKeepAlive(_Fields, tag=Opcode.LEASE_KEEP_ALIVE.value):
    """Begin a lease's ttl anew."""

    lease: _Lease


class LeaseRevoke(_Fields, tag=Opcode.LEASE_REVOKE.value):
    """End a lease."""

    lease: _Lease


class LeaseStatus(_Fields, tag=Opcode.LEASE_STATUS.value):
    """Read a lease and a page of its keys."""

    lease: _Lease
    start: _Bound
    limit: _Limit


class Leases(_Fields, tag=Opcode.LEASES.value):
    """Read a page of leases."""

    first: _Lease
    limit: _Limit


class Compact(_Fields, tag=Opcode.COMPACT.value):
    """Give up the history before a revision."""

    revision: int


class Alarm(_Fields, tag=Opcode.ALARM.value):
    """Set or clear an alarm."""

    number: int
    is_set: bool


class ImportBegin(_Fields, tag=Opcode.IMPORT_BEGIN.value):
    """Begin to import another store as of its revision."""

    revision: _Imported


class ImportedKey(_Fields):
    """A key of another store."""

    key: _Key
    value: _Value
    mod_revision: _Imported
    create_revision: _Imported
    version: _Imported
    lease: _Lease


class Import(_Fields, tag=Opcode.IMPORT.value):
    """Import some keys, and some leases with their ttl in ns; the leases belong to the name `holder`."""

    revision: _Imported
    keys: Annotated[list[ImportedKey], Meta(max_length=RANGE_LIMIT_MAX)]
    leases: Annotated[list[tuple[_Lease, int]], Meta(max_length=RANGE_LIMIT_MAX)]
    holder: Annotated[
        str, Meta(pattern=r"\A([a-z][a-z0-9-]*/)?[A-Za-z0-9._-]+\Z", max_length=IMPORTED_HOLDER_LENGTH_MAX)
    ]


class ImportEnd(_Fields, tag=Opcode.IMPORT_END.value):
    """Open the imported store to clients."""

    revision: _Imported


Operation: TypeAlias = (
    Put
    | Get
    | Delete
    | Range
    | DeleteRange
    | Cas
    | Txn
    | Events
    | Status
    | LeaseGrant
    | LeaseNew
    | LeaseKeepAlive
    | LeaseRevoke
    | LeaseStatus
    | Leases
    | Compact
    | Alarm
    | ImportBegin
    | Import
    | ImportEnd
)
_read: Final = typed_reader(Operation)  # type: ignore[arg-type,var-annotated]  # a union is no class
_OPCODES: Final = {kind: kind.__struct_config__.tag for kind in get_args(Operation)}
_read_plain_put: Final = typed_reader(tuple[int, _Key, _Value])
PLAIN_PUT_HEAD: Final = bytes((0x90 | 3, Opcode.PUT))


def decode(operation: bytes, rules: Rules = RULES[NEWEST]) -> Operation:
    """Decode an operation that exists under `rules`.

    Raises ApplicationError.  Its text is not the library's, which may differ between replicas.
    """
    try:
        decoded: Operation = _read(operation)
    except ValueError as error:
        raise RefusalKind.OPERATION_MALFORMED.error() from error
    if _OPCODES[type(decoded)] not in rules.opcodes:
        raise RefusalKind.OPERATION_MALFORMED.error()
    return decoded


def plain_put(operation: bytes) -> tuple[int, bytes, bytes] | None:
    """Return opcode, key and value if the operation is a valid put without a ttl or a lease."""
    try:
        return _read_plain_put(operation) if operation[:2] == PLAIN_PUT_HEAD else None
    except ValueError:
        return None
