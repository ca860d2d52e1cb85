"""The Python SDK: call `connect` to get a `Client`.

`protocol` sends and retries requests, with the timeouts of `_retry`, and compares the replies.  `store` and `typed`
make the calls to a service.  The blocking client is in `bft.sync`, and the admin calls are in `bft.client.admin`.
The SDK may import `bft.common` and the folders below it, except `bft.consensus`.

`__all__` is the public API, which applications access as `bft.NAME`. It includes every type that appears in a signature
and every error that an application may need to catch. All modules except `admin` are private, even those whose names
have no leading underscore.
"""

from typing import TYPE_CHECKING

from bft.client._client import Client, connect
from bft.client._errors import (
    ClientClosed,
    JournalGap,
    LeaseLost,
    LockHeld,
    NoProof,
    NoReceipt,
    NotAuthorised,
    NotSignedYet,
    ProvenRefusal,
    ReceiptGone,
    ReplicasDisagree,
    ResultLost,
    UpgradeRefused,
)
from bft.client._feeds import Change, Progress
from bft.client._result import Consistency, Read, Result
from bft.client._retry import RetryPolicy
from bft.client._settings import ClientSettings
from bft.client._status import ClientStatus, ReplicaStatus
from bft.client._stream import Stream
from bft.client.store.keys import KeyValueClient, ProvenEntry
from bft.common.config import ClusterConfig
from bft.common.proofs.envelope import Provenance
from bft.errors import (
    ApplicationError,
    BftError,
    Compacted,
    ConfigurationError,
    EnvironmentFailure,
    NoQuorum,
    Overloaded,
    RolledBack,
    SessionLost,
    Timeout,
    UnreadableResult,
    VerificationFailed,
)
from bft.kv import (
    CasResult,
    Compare,
    Delete,
    DeleteRange,
    DeleteRangeResult,
    DeleteResult,
    Entry,
    Event,
    EventKind,
    Get,
    Put,
    Range,
    RangeResult,
    StoreStatus,
    Txn,
    TxnOperation,
    TxnResult,
)
from bft.protocol.contract.events import EventsGone, Offset, ServiceEvent
from bft.protocol.contract.results import NotOk, Ok

if TYPE_CHECKING:
    from bft.client.on_demand import (
        EventReceipt,
        ExecutedBatch,
        ExecutedOperation,
        JournalEvent,
        JournalPath,
        Lease,
        Lock,
        ProofCheck,
        ProvenState,
        Receipt,
        ReceiptClient,
        StateProof,
        Stored,
        TableInfo,
        TablePage,
        TableRow,
        Verified,
        VerifiedEvent,
        WithReceipt,
        jsonable,
    )
else:

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module 'bft.client' has no attribute {name!r}")
        from bft.client import on_demand

        return getattr(on_demand, name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


__all__ = [
    "ApplicationError",
    "BftError",
    "CasResult",
    "Change",
    "Client",
    "ClientClosed",
    "ClientSettings",
    "ClientStatus",
    "ClusterConfig",
    "Compacted",
    "Compare",
    "ConfigurationError",
    "Consistency",
    "Delete",
    "DeleteRange",
    "DeleteRangeResult",
    "DeleteResult",
    "Entry",
    "EnvironmentFailure",
    "Event",
    "EventKind",
    "EventReceipt",
    "EventsGone",
    "ExecutedBatch",
    "ExecutedOperation",
    "Get",
    "JournalEvent",
    "JournalGap",
    "JournalPath",
    "KeyValueClient",
    "Lease",
    "LeaseLost",
    "Lock",
    "LockHeld",
    "NoProof",
    "NoQuorum",
    "NoReceipt",
    "NotAuthorised",
    "NotOk",
    "NotSignedYet",
    "Offset",
    "Ok",
    "Overloaded",
    "Progress",
    "ProofCheck",
    "ProvenEntry",
    "ProvenRefusal",
    "ProvenState",
    "Provenance",
    "Put",
    "Range",
    "RangeResult",
    "Read",
    "Receipt",
    "ReceiptClient",
    "ReceiptGone",
    "ReplicaStatus",
    "ReplicasDisagree",
    "Result",
    "ResultLost",
    "RetryPolicy",
    "RolledBack",
    "ServiceEvent",
    "SessionLost",
    "StateProof",
    "StoreStatus",
    "Stored",
    "Stream",
    "TableInfo",
    "TablePage",
    "TableRow",
    "Timeout",
    "Txn",
    "TxnOperation",
    "TxnResult",
    "UnreadableResult",
    "UpgradeRefused",
    "VerificationFailed",
    "Verified",
    "VerifiedEvent",
    "WithReceipt",
    "connect",
    "jsonable",
]
