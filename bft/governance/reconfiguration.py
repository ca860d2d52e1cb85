"""The part of the replicated state that holds the approved change of members that ends the epoch.

The epoch ends at the next checkpoint while the replicas keep running.  That checkpoint's certificate and state prove
the next epoch to any verifier.  The old epoch executes nothing after it, so there is a single history, and no operation
has to wait for the end.
"""

from bft.governance.pending_commands import PendingCommand
from bft.protocol.messages import Seq
from bft.protocol.parameters import Parameters
from bft.state.store import SystemRecords
from bft.state.system_records import SEQ, SystemRecord


class Reconfiguration:
    """Tracks the sequence number at which the current epoch ends."""

    def __init__(self, parameters: Parameters, records: SystemRecords) -> None:
        self._begins_at = parameters.begins.seq
        self._interval = parameters.checkpoint_interval
        self._records = records
        self.last_seq: Seq | None = None  # the end of this epoch; None: the epoch continues

    def end_epoch(self, approved: PendingCommand, seq: Seq) -> None:
        """Record the change, with the signatures that an epoch-change proof needs."""
        self.last_seq = -(-seq // self._interval) * self._interval
        self._records.put(SystemRecord.NEXT_EPOCH, SEQ.pack(self.last_seq) + approved.signed_record())

    def load(self) -> None:
        """Load the epoch's end from the replicated state, which may still hold the change that began this epoch."""
        record = self._records.get(SystemRecord.NEXT_EPOCH)
        last_seq = 0 if record is None else SEQ.unpack_from(record)[0]
        self.last_seq = last_seq if last_seq > self._begins_at else None
