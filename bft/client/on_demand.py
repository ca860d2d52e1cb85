"""The features that the SDK imports on first use: receipts, proofs, the journal, typed services, leases and locks.

Only a call of the application causes such an import, never a message from a replica. A server imports this module at
its start, because a newer release may be installed while it runs.
"""

from bft.client import checkpoints  # noqa: F401 (they have no public names)
from bft.client._journal import reader  # noqa: F401 (it has no public names)
from bft.client._journal.executed import ExecutedBatch, ExecutedOperation
from bft.client._proofs import journal_receipts  # noqa: F401 (it has no public names)
from bft.client._proofs.receipts import ReceiptClient, WithReceipt
from bft.client._proofs.stale_reads import ProofCheck, Stored
from bft.client.store.lease import Lease
from bft.client.store.lock import Lock
from bft.client.typed import proxies as _typed  # noqa: F401 (they have no public names)
from bft.client.typed import stand_ins  # noqa: F401 (they have no public names)
from bft.client.typed.jsonable import jsonable
from bft.client.typed.tables import TableInfo, TablePage, TableRow
from bft.common.proofs.event_receipt import EventReceipt, VerifiedEvent
from bft.common.proofs.journal_path import JournalPath
from bft.common.proofs.receipt import Receipt, Verified
from bft.common.proofs.state_proof import ProvenState, StateProof
from bft.journal.records import JournalEvent
from bft.kv import operations  # noqa: F401 (it has no public names)

__all__ = [
    "EventReceipt",
    "ExecutedBatch",
    "ExecutedOperation",
    "JournalEvent",
    "JournalPath",
    "Lease",
    "Lock",
    "ProofCheck",
    "ProvenState",
    "Receipt",
    "ReceiptClient",
    "StateProof",
    "Stored",
    "TableInfo",
    "TablePage",
    "TableRow",
    "Verified",
    "VerifiedEvent",
    "WithReceipt",
    "jsonable",
]
