"""The built-in service, a key-value store with etcd's data model, and the encoding that it shares with its clients.

It performs no I/O, imports only `bft.protocol`, and knows nothing of consensus.

`records` describes what is stored.  `table` provides the keys at each revision, using `history` and `expiry`.
`reads`, `writes`, `transactions` and `imports` execute the `operations`, and `service` ties them together.
See docs/coding/key-value.md.

Results depend on this package: tests/golden/test_executions.py tells whether a change is safe.
"""

from typing import TYPE_CHECKING

from bft.kv.encoding import (
    decode_alarm,
    decode_cas,
    decode_compact,
    decode_delete,
    decode_delete_range,
    decode_events,
    decode_get,
    decode_import_begin,
    decode_lease_grant,
    decode_lease_keep_alive,
    decode_lease_new,
    decode_lease_revoke,
    decode_lease_status,
    decode_leases,
    decode_put,
    decode_range,
    decode_status,
    decode_txn,
    encode_alarm,
    encode_cas,
    encode_compact,
    encode_delete,
    encode_delete_range,
    encode_events,
    encode_get,
    encode_import,
    encode_import_begin,
    encode_import_end,
    encode_lease_grant,
    encode_lease_keep_alive,
    encode_lease_new,
    encode_lease_revoke,
    encode_lease_status,
    encode_leases,
    encode_page,
    encode_put,
    encode_range,
    encode_status,
    encode_txn,
)
from bft.kv.records import decode_entry, stored_key
from bft.kv.types import (
    CasResult,
    Compare,
    Delete,
    DeleteRange,
    DeleteRangeResult,
    DeleteResult,
    Entry,
    Event,
    EventKind,
    Events,
    Get,
    LeaseResult,
    Leases,
    LeaseStatus,
    NewLease,
    Opcode,
    Put,
    Range,
    RangeResult,
    Relation,
    RevokeResult,
    StoreStatus,
    Target,
    Txn,
    TxnOperation,
    TxnPart,
    TxnResult,
    as_bytes,
    as_seconds,
)
from bft.protocol.contract.stores import prefix_end
from bft.protocol.rules.limits import (
    KEY_BYTES_MAX,
    LEASE_MAX,
    RANGE_BYTES_MAX,
    RANGE_LIMIT_MAX,
    TTL_NS_MAX,
    TXN_COMPARES_MAX,
    TXN_OPERATIONS_MAX,
    VALUE_BYTES_MAX,
)

if TYPE_CHECKING:
    from bft.kv.service import KeyValue
else:

    def __getattr__(name: str) -> object:
        """Import the service when it is first used, because a client needs only the encoding."""
        if name != "KeyValue":
            raise AttributeError(f"module 'bft.kv' has no attribute {name!r}")
        from bft.kv.service import KeyValue  # noqa: PLC0415 (see above)

        globals()[name] = KeyValue
        return KeyValue


__all__ = [
    "KEY_BYTES_MAX",
    "LEASE_MAX",
    "RANGE_BYTES_MAX",
    "RANGE_LIMIT_MAX",
    "TTL_NS_MAX",
    "TXN_COMPARES_MAX",
    "TXN_OPERATIONS_MAX",
    "VALUE_BYTES_MAX",
    "CasResult",
    "Compare",
    "Delete",
    "DeleteRange",
    "DeleteRangeResult",
    "DeleteResult",
    "Entry",
    "Event",
    "EventKind",
    "Events",
    "Get",
    "KeyValue",
    "LeaseResult",
    "LeaseStatus",
    "Leases",
    "NewLease",
    "Opcode",
    "Put",
    "Range",
    "RangeResult",
    "Relation",
    "RevokeResult",
    "StoreStatus",
    "Target",
    "Txn",
    "TxnOperation",
    "TxnPart",
    "TxnResult",
    "as_bytes",
    "as_seconds",
    "decode_alarm",
    "decode_cas",
    "decode_compact",
    "decode_delete",
    "decode_delete_range",
    "decode_entry",
    "decode_events",
    "decode_get",
    "decode_import_begin",
    "decode_lease_grant",
    "decode_lease_keep_alive",
    "decode_lease_new",
    "decode_lease_revoke",
    "decode_lease_status",
    "decode_leases",
    "decode_put",
    "decode_range",
    "decode_status",
    "decode_txn",
    "encode_alarm",
    "encode_cas",
    "encode_compact",
    "encode_delete",
    "encode_delete_range",
    "encode_events",
    "encode_get",
    "encode_import",
    "encode_import_begin",
    "encode_import_end",
    "encode_lease_grant",
    "encode_lease_keep_alive",
    "encode_lease_new",
    "encode_lease_revoke",
    "encode_lease_status",
    "encode_leases",
    "encode_page",
    "encode_put",
    "encode_range",
    "encode_status",
    "encode_txn",
    "prefix_end",
    "stored_key",
]
