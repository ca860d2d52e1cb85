"""A watch shows every change once, in order."""

import asyncio
from contextlib import asynccontextmanager

from bft import kv
from bft.etcd.kv import KVService
from bft.etcd.messages import (
    CompactionRequest,
    DeleteRangeRequest,
    Empty,
    PutRequest,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)
from bft.etcd.watches import WatchService
from tests.unit.etcd.cluster import HarnessCluster, gateway_on


class Client:
    """One stream of watches, as its client sees it."""

    def __init__(self) -> None:
        self.requests: asyncio.Queue[WatchRequest | None] = asyncio.Queue()
        self.frames: asyncio.Queue[WatchResponse] = asyncio.Queue()
        self.is_reading = asyncio.Event()
        self.is_reading.set()

    async def asked(self):
        while (request := await self.requests.get()) is not None:
            yield request

    async def send(self, frame):
        await self.is_reading.wait()
        self.frames.put_nowait(frame)

    async def create(self, key, end=b"", **options):
        self.requests.put_nowait(WatchRequest(create_request=WatchCreateRequest(key=key, range_end=end, **options)))
        frame = await self.frames.get()
        assert frame.created
        return frame

    async def values(self, count):
        found: list[bytes] = []
        while len(found) < count:
            found += [event.kv.value for event in (await self.frames.get()).events]
        return found


@asynccontextmanager
async def stream(watches):
    client = Client()
    serving = asyncio.create_task(watches.watch(client.asked(), client.send))
    try:
        yield client
    finally:
        serving.cancel()
        await asyncio.gather(serving, return_exceptions=True)


async def test_a_watch_begins_after_what_was_there_when_it_was_created():
    cluster = HarnessCluster()
    async with gateway_on(cluster) as gateway, stream(WatchService(gateway)) as client:
        cluster.is_silent = True
        await KVService(gateway).put(PutRequest(key=b"a", value=b"before"))
        creating = asyncio.create_task(client.create(b"a"))
        await asyncio.sleep(0)
        cluster.is_silent = False
        cluster.tell()
        await creating
        await KVService(gateway).put(PutRequest(key=b"a", value=b"after"))
        assert await client.values(1) == [b"after"]


async def test_a_watch_that_is_slow_misses_nothing_although_the_store_is_compacted():
    async with gateway_on(HarnessCluster()) as gateway, stream(WatchService(gateway)) as client:
        await client.create(b"a", b"b", prev_kv=True)
        client.is_reading.clear()
        for number in range(100):
            await KVService(gateway).put(PutRequest(key=b"a", value=b"%d" % number))
        await KVService(gateway).compact(CompactionRequest(revision=gateway.follower.known))
        client.is_reading.set()
        assert await client.values(100) == [b"%d" % number for number in range(100)]


async def test_a_progress_notification_comes_after_every_event_up_to_its_revision():
    async with gateway_on(HarnessCluster()) as gateway, stream(WatchService(gateway)) as client:
        for key in (b"a", b"b", b"c"):
            await client.create(key)
        client.is_reading.clear()
        for number in range(30):
            await KVService(gateway).put(PutRequest(key=(b"a", b"b", b"c")[number % 3], value=b"%d" % number))
        client.requests.put_nowait(WatchRequest(progress_request=Empty()))
        client.is_reading.set()

        seen = []
        while (frame := await client.frames.get()).events:
            seen += [event.kv.mod_revision for event in frame.events]
        assert frame.watch_id == -1
        assert len([revision for revision in seen if revision <= frame.header.revision]) == 30


async def test_a_cancelled_watch_gets_no_events():
    async with gateway_on(HarnessCluster()) as gateway, stream(WatchService(gateway)) as client:
        number = (await client.create(b"a", b"\0")).watch_id
        await client.create(b"b")
        client.requests.put_nowait(WatchRequest(cancel_request=WatchCancelRequest(watch_id=number)))
        assert (await client.frames.get()).canceled
        await KVService(gateway).put(PutRequest(key=b"b", value=b"1"))
        frame = await client.frames.get()
        assert frame.watch_id != number
        assert client.frames.empty()


async def test_a_large_deletion_comes_in_one_frame_or_in_marked_fragments():
    async with gateway_on(HarnessCluster()) as gateway, stream(WatchService(gateway)) as client:
        whole = (await client.create(b"a", b"b")).watch_id
        await client.create(b"a", b"b", prev_kv=True, fragment=True)
        for number in range(5):
            await KVService(gateway).put(PutRequest(key=b"a%d" % number, value=bytes(900_000)))
        await client.values(10)
        await KVService(gateway).delete_range(DeleteRangeRequest(key=b"a", range_end=b"b"))
        frames = [await client.frames.get() for _ in range(4)]
        assert [len(frame.events) for frame in frames if frame.watch_id == whole] == [5]
        parts = [(len(frame.events), frame.fragment) for frame in frames if frame.watch_id != whole]
        assert parts == [(2, True), (2, True), (1, False)]


async def test_a_watch_goes_on_at_another_gateway_without_a_lost_or_doubled_event():
    cluster = HarnessCluster()
    async with gateway_on(cluster) as gateway:
        for number in range(10):
            await KVService(gateway).put(PutRequest(key=b"a", value=b"%d" % number))
    async with gateway_on(cluster) as gateway, stream(WatchService(gateway)) as client:
        for number in range(10, 20):
            await KVService(gateway).put(PutRequest(key=b"a", value=b"%d" % number))
        revisions = [change.revision for change in gateway.mirror.changes(1)]
        await client.create(b"a", start_revision=revisions[5], prev_kv=True)
        events = (await client.frames.get()).events
        assert [event.kv.value for event in events] == [b"%d" % number for number in range(5, 20)]
        assert [event.prev_kv.value for event in events] == [b"%d" % number for number in range(4, 19)]


async def test_a_watch_hears_that_the_gateway_was_cut_off_for_too_long():
    cluster = HarnessCluster(history_revisions=5)
    async with gateway_on(cluster) as gateway, stream(WatchService(gateway)) as client:
        await client.create(b"a")
        cluster.is_silent = True
        for _ in range(200):
            cluster.harness.call(kv.encode_put(b"a", bytes(100)))
        cluster.is_silent = False
        cluster.tell()
        frame = await client.frames.get()
        assert frame.canceled
        assert 0 < frame.compact_revision <= gateway.mirror.oldest
