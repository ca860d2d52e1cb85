"""A replica that has executed some payments, and answers EXAMINE."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

from bft.common.codec import Examine
from bft.execution.trace import Tracer
from bft.governance.policy import Policy
from bft.replica.node import Node
from bft.service import Context, StateMachine
from bft.storage.recent_results import RecentResults
from tests.helpers.consensus.requests import operation, register
from tests.helpers.consensus.stage import Stage


class Stamps(StateMachine):
    """`["stamp",{"key":"a"}]` writes this replica's stamp under `stamps/a`; every operation counts itself.

    A stamp in capitals is emitted instead, X once and Y twice.
    """

    def __init__(self, stamp: bytes) -> None:
        self._stamp = stamp

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        ctx.store.put(b"count", b"%d" % ctx.offset)
        if operation.startswith(b'["stamp"') and self._stamp.isupper():
            ctx.emit(b"stamped", self._stamp.replace(b"Y", b"YY"))
        elif operation.startswith(b'["stamp"'):
            ctx.store.put(b"stamps/" + operation.split(b'"')[-2], self._stamp)
        return b""


class Examined:
    """Batch 2 is harmless, and request 3 in batch 3 stamps the key `a`.  Only the member north runs replicas."""

    def __init__(self, data: Path, stamp: bytes = b"noon") -> None:
        data.mkdir(exist_ok=True)
        stage, results = Stage(n=4, me=1, service=Stamps(stamp)), RecentResults(data, 4, None)
        results.end_replay()
        stage.executor.trace(Tracer(results.on_batch, has_details=True))
        stage.order(1, register())
        stage.order(2, operation(1))
        stage.order(3, operation(2), operation(3, b'["stamp",{"key":"a"}]', b"other"))
        results.close()
        cluster = SimpleNamespace(replicas=[SimpleNamespace(member="north")])
        self._node: Any = SimpleNamespace(
            config=SimpleNamespace(cluster=cluster),
            _results=results,
            _state=stage.executor.state,
            executor=stage.executor,
        )

    def set_policy(self, policy: Policy) -> None:
        self._node._state.set_policy(policy)

    def ask(self, seq: int = 0, key: bytes = b"", *, member: str = "north") -> dict[str, Any]:
        return Node.examine(self._node, Examine(0, seq, key), f"{member}/admin", member)
