"""The SDK: `connect` gives a `Client`; `bft.sync` has its blocking twin."""

from bft.client.client import Client, connect
from bft.client.errors import (
    ClientClosed,
    LeaseLost,
    LockHeld,
    NoProof,
    NoReceipt,
    NotAuthorised,
    ResultLost,
    UpgradeNeeded,
)
from bft.client.event_merger import Change
from bft.client.kv import KeyValueClient, ProvenEntry
from bft.client.lease import Lease
from bft.client.lock import Lock
from bft.client.result import Consistency, Read, Result
from bft.client.retry import RetryPolicy
from bft.client.settings import ClientSettings
from bft.client.stale_reads import Stored
from bft.client.status import ClientStatus, ReplicaStatus
from bft.statemachine.kv import (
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
    TxnOperation,
    TxnResult,
)

__all__ = [
    "CasResult",
    "Change",
    "Client",
    "ClientClosed",
    "ClientSettings",
    "ClientStatus",
    "Compare",
    "Consistency",
    "Delete",
    "DeleteRange",
    "DeleteRangeResult",
    "DeleteResult",
    "Entry",
    "Event",
    "EventKind",
    "Get",
    "KeyValueClient",
    "Lease",
    "LeaseLost",
    "Lock",
    "LockHeld",
    "NoProof",
    "NoReceipt",
    "NotAuthorised",
    "ProvenEntry",
    "Put",
    "Range",
    "RangeResult",
    "Read",
    "ReplicaStatus",
    "Result",
    "ResultLost",
    "RetryPolicy",
    "StoreStatus",
    "Stored",
    "TxnOperation",
    "TxnResult",
    "UpgradeNeeded",
    "connect",
]
