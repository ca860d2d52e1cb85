"""The CPU time of a request for each unit that it is charged, relative to the manual's reference request."""

import gc
import time
from collections.abc import Callable
from itertools import islice
from typing import NamedTuple

from bft import kv
from bft.execution.operations import Operations
from bft.execution.replicated_state import ReplicatedState
from bft.governance.policy import Policy
from bft.governance.versions import Versions
from bft.protocol import cost
from bft.protocol.rules.prices import OPERATION_COST, REQUEST_BYTE_COST, REQUEST_COST
from tests.campaigns.prices.plans import LIMITS, Scene, one_request

CLIENT = "north/mallory"
_CHARGE_ENOUGH = 6_000_000


class Measurement(NamedTuple):
    spent: float  # as measured by the meter
    charge: int  # in units of work

    @property
    def per_unit(self) -> float:
        return self.spent / self.charge


Meter = Callable[[Callable[[], object]], float]


def cpu_seconds(action: Callable[[], object]) -> float:
    gc.disable()  # as in a replica, which schedules its own collections
    try:
        began = time.process_time()
        action()
        return time.process_time() - began
    finally:
        gc.enable()


class Replica:
    """Has the scene's state, and executes each request in a batch of its own."""

    def __init__(self, scene: Scene, version: int) -> None:
        self._scene = scene
        self._seq = 0
        self._state = ReplicatedState(scene.service)
        self._state.set_initial_versions(Versions(version, scene.service_version or scene.service.version))
        done = 0
        while done < len(scene.before):
            request = one_request(islice(scene.before, done, None)) or [scene.before[done]]
            done += len(self.execute(request, is_query=False)[0])
        self._state.set_policy(Policy(scene.policy))
        self._state.checkpoints.take(self._seq)

    def execute(self, operations: list[bytes], *, is_query: bool) -> tuple[list[bytes], int]:
        """Execute one request in a batch of its own, and return its results and its work in units of cost."""
        self._seq += 1
        self._state.pass_time(seq=self._seq, time_ns=self._seq)
        executed = self._apply(self._state, operations, is_query=is_query)
        self._state.finish_batch()
        return executed

    def _apply(
        self, target: ReplicatedState | Operations, operations: list[bytes], *, is_query: bool
    ) -> tuple[list[bytes], int]:
        return target.apply_all(
            operations,
            client=bytes(32),
            client_name=CLIENT,
            seq=self._seq,
            time_ns=self._seq,
            budget=LIMITS.result_bytes_max,
            is_query=is_query,
        )

    def measure(self, meter: Meter = cpu_seconds) -> Measurement:
        """Execute the scene's request, and then its remaining operations as further requests, as the SDK would.

        A short request alone would say little, because a batch sometimes indexes the history of earlier batches.
        """
        spent, charge = 0.0, 0
        operations = self._scene.request
        while operations and charge < _CHARGE_ENOUGH:
            measurement, executed = self._measure_one(operations, meter)
            spent += measurement.spent
            charge += measurement.charge
            operations = operations[executed:]
        return Measurement(spent, charge)

    def _measure_one(self, operations: list[bytes], meter: Meter) -> tuple[Measurement, int]:
        """Only the operations that were executed count as declared, because a client need not send the others."""
        is_query, executed = self._scene.is_query, []
        # A dry run loads the tree's nodes into memory, so they are as warm as in the repeated reference request.
        self._apply(self._state.operations.scratch(), operations, is_query=is_query)
        spent = meter(lambda: executed.append(self.execute(operations, is_query=is_query)))
        results, work = executed[0]
        sizes = [len(operation) for operation in operations[: len(results)]]
        declared = REQUEST_COST + OPERATION_COST * len(sizes) + REQUEST_BYTE_COST * sum(sizes)
        surplus = cost.surplus(declared, work=work, result_bytes=sum(map(len, results)))
        return Measurement(spent, declared + surplus), len(results)


def reference() -> Scene:
    """The request on which the bound on delay rests: it deletes 7,168 keys, and is then refused and rolled back."""
    keys = [kv.encode_put(b"h%d" % number, b"") for number in range(7168)]
    deletion = kv.encode_txn([], [kv.DeleteRange(b"h", b"i"), kv.Range(b"h", b"i", revision=1 << 46)])
    rules = [("access-control",), ("role", "r"), ("grant", CLIENT, "r"), ("permit", "r", "readwrite", b"h", b"i")]
    return Scene(kv.KeyValue(), keys, [deletion], rules)
