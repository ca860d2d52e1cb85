"""Journals that a real executor has written."""

from typing import Any

from bft.execution.executor import BatchExecutor
from bft.execution.kept_journal import KeptJournal
from bft.execution.replicated_state import ReplicatedState
from bft.governance.versions import Versions
from bft.journal.entries import JournalEntry
from bft.journal.records import PrivateRecord, decode_record
from bft.protocol.messages import Authenticated, Batch, Request
from bft.protocol.parameters import SECOND, Parameters
from bft.sim.machine.journal import MemoryJournal
from bft.sim.signatures.symbolic import SymbolicMemberKeys
from tests.helpers.consensus.requests import operation, register
from tests.helpers.services.emitter import Emitter

INTERVAL = 4


class Written:
    """An executor with its journal. The first batch registers a client, and checkpoints are stable immediately."""

    def __init__(self, *, bytes_max: int = 1 << 30, files: Any = None, **parameters: Any) -> None:
        self.parameters = Parameters(n=4, checkpoint_interval=INTERVAL, **parameters)
        state = ReplicatedState(Emitter())
        state.set_initial_versions(Versions(3, 1))  # a golden file is written from this history
        self.executor = BatchExecutor(self.parameters, SymbolicMemberKeys(), state)
        self.files: Any = files or MemoryJournal()
        self.kept = KeptJournal(self.files, interval=INTERVAL, bytes_max=bytes_max)
        self.executor.journal.on_entry = self._on_entry
        self.is_stable = True
        self.leaves: list[bytes] = []
        self.records: list[PrivateRecord] = []
        self.states: dict[int, Any] = {}  # the snapshot of each checkpoint
        self._number = 0
        self.execute(register())

    def _on_entry(self, before, entry, record) -> None:
        self.leaves.append(entry)
        self.records.append(decode_record(record))
        self.kept.on_entry(before, entry, record)

    @property
    def entries(self) -> list[JournalEntry]:
        return [JournalEntry.decode(leaf) for leaf in self.leaves]

    def request(self, *operations: bytes) -> Authenticated[Request]:
        self._number += 1
        return operation(self._number, *operations)

    def execute(self, *requests: Authenticated[Request]):
        executed = self.executor.execute(Batch((self.executor.last_executed + 1) * SECOND, requests))
        if (seq := self.executor.last_executed) % INTERVAL == 0:
            self.executor.checkpoint()
            self.states[seq] = self.executor.state.checkpoints.snapshot_at(seq)
            if self.is_stable:
                self.kept.on_certified(self.executor.journal.edge)
        return executed

    def until(self, seq: int, data: bytes = b"x") -> Written:
        while self.executor.last_executed < seq:
            self.execute(self.request(b"emit topic=" + data))
        return self
