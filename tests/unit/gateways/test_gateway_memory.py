"""A gateway's memory use depends on its open connections, not on those that have closed."""

import gc
import subprocess
import sys

import ngh2

from bft.gateways.etcd import messages as m
from bft.gateways.etcd import watches
from tests.helpers.etcd.served import framed, http2_client, served
from tests.helpers.nodes.fake_replicas import until
from tests.helpers.processes.cluster import ENVIRONMENT

# Runs in a process of its own, because the collector's decisions depend on all other objects.
CHURN = """
import asyncio, collections, weakref
from bft.gateways.process import begin

class Connection:
    def __init__(self):
        self.cycles = [[self] for _ in range(100)]

async def churn():
    begin(None, None)
    opened = collections.deque(maxlen=3000)
    in_memory = weakref.WeakSet()
    most = 0
    for _ in range(20_000):
        opened.append(Connection())
        in_memory.add(opened[-1])
        most = max(most, len(in_memory))
    return most / len(opened)

print(asyncio.run(churn()))
"""


def test_closed_connections_are_garbage_collected_before_they_outnumber_open_ones():
    done = subprocess.run([sys.executable, "-c", CHURN], env=ENVIRONMENT, capture_output=True, text=True, check=True)
    assert float(done.stdout) < 2


async def test_a_cancelled_watch_stream_is_freed_without_the_garbage_collector():
    def in_memory() -> int:
        return sum(type(each) in (watches._Stream, watches._Watcher) for each in gc.get_objects())

    request = framed(m.WatchRequest(create_request=m.WatchCreateRequest(key=b"key")))
    gc.collect()
    gc.disable()
    try:
        before = in_memory()
        async with served() as address, http2_client(address) as client:
            stream = client.post("/etcdserverpb.Watch/Watch", request, is_last=False)
            await client.next(ngh2.DataReceived)
            assert in_memory() == before + 2
            client.session.reset_stream(stream, ngh2.ErrorCode.CANCEL)
            await client.settle()
            await until(lambda: in_memory() == before)
    finally:
        gc.enable()
