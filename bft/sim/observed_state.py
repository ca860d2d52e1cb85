"""The replicated state, which the simulator watches and damages."""

from __future__ import annotations

import random
from collections.abc import Sequence

from bft.execution.replicated_state import ReplicatedState
from bft.governance.versions import FIRST, Versions
from bft.kv import KeyValue
from bft.protocol.messages import Seq
from bft.service.results import encode_ok
from bft.sim.symbolic import Padded

UPGRADED = Versions(1, 2)  # the versions after a simulated upgrade
_DONE = encode_ok(b"")


class _NextKeyValue(KeyValue):
    """A version 2 of the service that exists only in the simulator.  The version in force is part of every root."""

    version = UPGRADED.service


class ObservedState(ReplicatedState):
    """The replicated state; keeps the executed operations until the checker has read them."""

    def __init__(self, store_bytes_max: int, *, old_code: bool = False) -> None:
        super().__init__(KeyValue() if old_code else _NextKeyValue())
        self.initial_store_bytes_max = store_bytes_max
        self.set_initial_versions(FIRST)
        self.applied: list[tuple[Seq, int, bytes, bytes]] = []  # (seq, time, client, operation)
        self.work = 0  # of the executed operations, until the host has taken the time for the work
        self.damaged = False  # in this life of the replica

    def apply_all(
        self,
        operations: Sequence[bytes],
        *,
        client: bytes,
        client_name: str,
        seq: int,
        time_ns: int,
        budget: int,
        work_max: int | None = None,
    ) -> tuple[list[bytes], int]:
        if isinstance(first := operations[0], Padded):
            if work_max is not None and first.work > work_max:
                self.work += work_max
                return [], 0
            self.applied.append((seq, time_ns, client, first))
            self.work += first.work
            return [_DONE] * len(operations), first.work
        results, work = super().apply_all(
            operations,
            client=client,
            client_name=client_name,
            seq=seq,
            time_ns=time_ns,
            budget=budget,
            work_max=work_max,
        )
        self.work += work
        self.applied += [(seq, time_ns, client, operation) for operation in operations[: len(results)]]
        return results, work

    def damage(self, chance: random.Random) -> None:
        """Corrupt a value, in every checkpoint held."""
        self.damaged = True
        self.root()
        key, value = chance.choice(list(self._store.trie.items()))
        wrong = {key: value + b"?"}
        self._pinned = {seq: trie.update(wrong) for seq, trie in self._pinned.items()}
        self._store.load(self._store.trie.update(wrong))
        self._enforce(self._access_control)
