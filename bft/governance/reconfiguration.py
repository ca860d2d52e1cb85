"""The CA's command that changes one replica and so ends the epoch, in the replicated state.

The epoch ends with the next checkpoint, and the other replicas keep running.  The checkpoint's certificate and state
prove the next epoch to any verifier.  Nothing is executed after that checkpoint, so there is one history, and no
operation waits for the end.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from bft.protocol.messages import Seq
from bft.protocol.parameters import Parameters
from bft.state.system_records import SystemRecord, SystemRecords

SEQ: Final = Struct(">Q")


class Reconfiguration:
    """The epoch's first reconfiguration command; later commands are no-ops, so that no epoch has two successors."""

    def __init__(self, parameters: Parameters) -> None:
        self._begins_at = parameters.begins.seq
        self._interval = parameters.checkpoint_interval
        self.change = b""  # as signed by the CA; empty: the epoch continues
        self.last_seq: Seq | None = None  # of this epoch, because of the change

    def change_replica(self, command: bytes, seq: Seq, records: SystemRecords) -> Seq | None:
        """Apply a reconfiguration command at ``seq``; return the last sequence number of the epoch.

        None if the epoch already had such a command.
        """
        if self.last_seq is not None:
            return None
        self.change = command
        self.last_seq = -(-seq // self._interval) * self._interval
        records.put(SystemRecord.NEXT_EPOCH, SEQ.pack(self.last_seq) + command)
        return self.last_seq

    def load(self, records: SystemRecords) -> None:
        """Load the change from the replicated state."""
        self.change, self.last_seq = b"", None
        record = records.get(SystemRecord.NEXT_EPOCH)
        if record is not None:
            (last_seq,) = SEQ.unpack_from(record)
            if last_seq > self._begins_at:  # otherwise the record holds the command that began this epoch
                self.change, self.last_seq = record[SEQ.size :], last_seq
