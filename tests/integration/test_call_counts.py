"""The number of Python calls that four replicas and a client make for one operation.

Unlike CPU time, these counts hardly depend on the machine, so the commit that makes the path longer notices it.  If an
increase is worth its cost, or you have made the path shorter, record the new count.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from time import monotonic_ns, time_ns
from types import FrameType, SimpleNamespace

import pytest

import bft
import bft_crypto
from bft.governance.versions import Versions
from bft.protocol.parameters import SECOND
from bft.protocol.rules.versions import NEWEST
from bft.replica.monitoring.spare_time import SpareTime
from bft.replica.node import Node
from tests.helpers.nodes.cluster import KEY_VALUE, PATIENT, make_cluster, running_cluster
from tests.helpers.nodes.fake_replicas import until
from tests.helpers.services.counter import Counter

pytestmark = pytest.mark.essential

RECORDED = {"lone put": 7490, "put in a bundle": 175, "typed call in a bundle": 321}
BUNDLE = 100
_SLOWDOWN = 100  # slows the clocks, so that a slow machine does not end turns early, fire timers or split a bundle
_PACKAGES = (*bft.__path__, *bft_crypto.__path__)


async def fewest_calls(act: Callable[[], Awaitable[object]], nodes: Sequence[Node]) -> int:
    """Count the calls until all replicas are done.  The minimum of several attempts excludes heartbeats and probes."""
    counts: list[int] = []

    def on_event(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_filename.startswith(_PACKAGES):
            counts[-1] += 1

    def all_have_passed(seq: int) -> bool:
        """A bundle may have been split, and a replica that is one batch behind would lower the count."""
        executed = {node.executor.last_executed for node in nodes}
        return len(executed) == 1 and executed.pop() > seq

    for _ in range(8):
        seq = max(node.executor.last_executed for node in nodes)
        counts.append(0)
        sys.setprofile(on_event)
        try:
            await act()
            while not all_have_passed(seq):  # noqa: ASYNC110
                await asyncio.sleep(0)
            for _ in range(10):  # the last votes and replies
                await asyncio.sleep(0)
        finally:
            sys.setprofile(None)
    return min(counts)


@pytest.mark.parametrize("case", RECORDED)
async def test_the_python_call_count_is_within_ten_percent_of_the_baseline(case: str, tmp_path: Path, monkeypatch):
    clock = SimpleNamespace(monotonic_ns=monotonic_ns, time_ns=time_ns, thread_time_ns=lambda: 0)
    monkeypatch.setattr("bft.replica.node.time", clock)
    monkeypatch.setattr("bft.common.net.schedule.time", clock)
    monkeypatch.setattr(SpareTime, "expected_ns", lambda _: sys.maxsize)  # no thread decides how rounds interleave
    monkeypatch.setattr("bft.protocol.values.newer_values._outgrown", set())  # an earlier test may have filled it
    is_typed = case.startswith("typed")
    service = "lent:Counter" if is_typed else KEY_VALUE
    make_cluster(tmp_path, service=service, versions=Versions(NEWEST, 1), **PATIENT)
    names = [f"key-{number}" for number in range(1 if case == "lone put" else BUNDLE)]
    async with running_cluster(tmp_path) as nodes, bft.connect(tmp_path, identity="test") as client:
        counter = client.service(Counter)

        async def act() -> None:
            await asyncio.gather(*[counter.add(name) if is_typed else client.put(name, bytes(100)) for name in names])

        await until(lambda: all(len(node.rounds.connections.outbound) == 3 for node in nodes))
        await until(lambda: all(node.executor.last_executed and not node.why_not_ready() for node in nodes))
        began_ns = monotonic_ns()
        clock.monotonic_ns = lambda: began_ns + (monotonic_ns() - began_ns) // _SLOWDOWN
        with monkeypatch.context() as while_counting:  # the client and the connections use the event loop's clock
            while_counting.setattr(asyncio.get_running_loop(), "time", lambda: clock.monotonic_ns() / SECOND)
            calls = await fewest_calls(act, nodes) / len(names)
    assert calls == pytest.approx(RECORDED[case], rel=0.1)
