"""A watch delivers every change once and in order, and progress notifications are accurate."""

import asyncio
import random
from collections import deque
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass

import pytest

from bft import kv
from bft.errors import Overloaded, Timeout
from bft.gateways.etcd import feeds, watches
from bft.gateways.etcd.checks import holds, keys_of
from bft.gateways.etcd.errors import PERMISSION_DENIED
from bft.gateways.etcd.messages import Empty, Event, WatchCancelRequest, WatchCreateRequest, WatchRequest
from bft.kv import reads
from tests.helpers.etcd.cluster import HarnessCluster, gateway_on, turns
from tests.unit.gateways.etcd.streams import Stream, running


class Client(Stream):
    """One stream of watches."""

    def __init__(self) -> None:
        super().__init__()
        self.created: list[WatchCreateRequest] = []

    def ask(self, key, end=b"", **options):
        self.created.append(WatchCreateRequest(key=key, range_end=end, **options))
        self.requests.put_nowait(WatchRequest(create_request=self.created[-1]))

    async def create(self, key, end=b"", **options):
        self.ask(key, end, **options)
        frame = await self.responses.get()
        assert frame.created
        return frame

    def cancel(self, number):
        self.requests.put_nowait(WatchRequest(cancel_request=WatchCancelRequest(watch_id=number)))

    def progress(self):
        self.requests.put_nowait(WatchRequest(progress_request=Empty()))

    async def events(self, count):
        found: list[Event] = []
        while len(found) < count:
            frame = await self.responses.get()
            assert not frame.canceled
            found += frame.events
        return found

    async def values(self, count):
        return [event.kv.value for event in await self.events(count)]


@asynccontextmanager
async def streams(cluster, count):
    """Yield `count` watch streams on one gateway."""
    async with gateway_on(cluster) as gateway, AsyncExitStack() as stack:
        service, clients = watches.WatchService(gateway, feeds.Feeds(gateway)), [Client() for _ in range(count)]
        for client in clients:
            await stack.enter_async_context(running(service.watch(client.asked(), client.send)))
        yield clients


def stored_events(cluster: HarnessCluster, since: int) -> list[kv.Event]:
    found = kv.decode_events(cluster.harness.query(kv.encode_events(since, previous=True)))
    assert isinstance(found, kv.Events)
    return list(found.events)


def numbers(*bounds):
    return [b"%d" % number for number in range(*bounds)]


# --- events -----------------------------------------------------------------------------------------------------------


async def test_a_new_watch_skips_earlier_events_even_if_the_gateway_is_lagging():
    cluster = HarnessCluster()
    async with streams(cluster, 2) as (other, client):
        await other.create(b"a")
        cluster.is_silent = True
        cluster.put(b"a", b"before")
        await client.create(b"a")
        cluster.is_silent = False
        cluster.put(b"a", b"after")
        assert await client.values(1) == [b"after"]


async def test_a_fresh_gateway_can_serve_a_watch_from_a_past_revision():
    cluster = HarnessCluster()
    revisions = [cluster.put(b"a", value) for value in numbers(20)]
    async with streams(cluster, 1) as (client,):
        await client.create(b"a", start_revision=revisions[5], prev_kv=True)
        events = await client.events(15)
    assert [event.kv.value for event in events] == numbers(5, 20)
    assert [event.prev_kv.value for event in events] == numbers(4, 19)


async def test_a_large_deletion_is_sent_whole_unless_fragments_are_requested():
    cluster = HarnessCluster()
    for number in range(5):
        cluster.put(b"a%d" % number, bytes(900_000))
    async with streams(cluster, 2) as (whole, parted):
        await whole.create(b"a", b"b")
        await parted.create(b"a", b"b", prev_kv=True, fragment=True)
        cluster.execute(kv.encode_delete_range(b"a", b"b"))
        assert [len(frame.events) for frame in await whole.rest()] == [5]
        parts = [(len(frame.events), frame.fragment) for frame in await parted.rest()]
        assert parts == [(2, True), (2, True), (1, False)]


async def test_history_arrives_in_one_frame_but_backlogs_are_split_below_4_mib():
    cluster = HarnessCluster()
    async with streams(cluster, 2) as (slow, late):
        await slow.create(b"a")
        slow.is_reading.clear()
        for _ in range(10):
            cluster.put(b"a", bytes(1 << 20))
        await late.create(b"a", start_revision=1)
        assert [len(frame.events) for frame in await late.rest()] == [10]
        slow.is_reading.set()
        frames = await slow.rest()
    assert sum(len(frame.events) for frame in frames) == 10
    assert max(frame.ByteSize() for frame in frames) < 4 << 20


async def test_a_previous_value_too_large_for_the_event_is_fetched_separately():
    cluster, values = HarnessCluster(), [letter * 1_000_000 for letter in (b"x", b"y", b"z")]
    async with streams(cluster, 1) as (client,):
        await client.create(b"a", prev_kv=True)
        last = [cluster.put(b"a", value) for value in values][-1]
        events = await client.events(3)
    assert [event.previous for event in stored_events(cluster, last)] == [None]
    assert [event.prev_kv.value for event in events] == [b"", *values[:2]]


async def test_watch_requests_on_one_stream_are_pipelined_and_answered_in_order():
    cluster = HarnessCluster()
    async with streams(cluster, 1) as (client,):
        cluster.delay(*random.Random(0).choices(range(1, 20), k=300))
        for number in range(1, 101):
            client.ask(b"a", watch_id=number)
        client.cancel(7)
        client.ask(b"a", watch_id=7)
        client.ask(b"a", watch_id=7)
        answers = [(frame.watch_id, frame.created, frame.canceled) for frame in await client.rest()]
    last = [(7, False, True), (7, True, False), (-1, True, True)]
    assert answers == [(number, True, False) for number in range(1, 101)] + last


async def test_an_unread_stream_loads_history_for_only_a_few_watches(monkeypatch):
    cluster, read = HarnessCluster(), []
    since, original = cluster.put(b"a"), feeds._read
    monkeypatch.setattr(feeds, "_read", lambda *given, **more: read.append(given) or original(*given, **more))  # type: ignore[func-returns-value]
    async with streams(cluster, 1) as (client,):
        for _ in range(100):
            client.ask(b"a", start_revision=since)
        await client.responses.get()
        client.is_reading.clear()
        await turns()
        assert 0 < len(read) <= 16
        client.is_reading.set()
        assert len(await client.events(100)) == 100


async def test_a_slow_watcher_catches_up_from_the_store_without_delaying_others(monkeypatch):
    monkeypatch.setattr(feeds, "_WAITING_BYTES_MAX", 5000)
    cluster = HarnessCluster(history_seconds=300)
    async with streams(cluster, 3) as (slow, too_slow, quick):
        for client in (slow, too_slow, quick):
            await client.create(b"a")
            client.is_reading.clear()
        quick.is_reading.set()
        for value in numbers(50):
            cluster.put(b"a", value)
            assert await quick.values(1) == [value]
        slow.is_reading.set()
        assert await slow.values(50) == numbers(50)

        cluster.wait(1000)
        too_slow.is_reading.set()
        first, last = await too_slow.rest()
        assert [event.kv.value for event in first.events] == [b"0"]
        assert (last.canceled, last.compact_revision) == (True, cluster.status().revision + 1)


# --- compaction -------------------------------------------------------------------------------------------------------


async def test_a_compaction_rejects_new_watches_on_old_revisions_but_spares_running_ones():
    cluster = HarnessCluster()
    async with streams(cluster, 2) as (client, late):
        await client.create(b"a", prev_kv=True)
        cluster.is_silent = True
        revisions = [cluster.put(b"a", value) for value in numbers(20)]
        cluster.execute(kv.encode_compact(revisions[-1]))
        cluster.is_silent = False
        cluster.wait(1)
        assert [event.prev_kv.value for event in await client.events(20)] == [b"", *numbers(19)]
        await late.create(b"a", start_revision=revisions[0])
        assert [frame.compact_revision for frame in await late.rest()] == [revisions[-1]]


async def test_a_watch_is_cancelled_as_compacted_after_a_long_gateway_outage():
    cluster = HarnessCluster(history_seconds=300)
    async with streams(cluster, 1) as (client,):
        await client.create(b"a")
        cluster.is_silent = True
        revision = cluster.put(b"a")
        cluster.is_silent = False
        cluster.wait(1000)
        assert [(frame.canceled, frame.compact_revision) for frame in await client.rest()] == [(True, revision + 1)]
        assert not cluster.watches


async def test_history_loss_for_one_tenant_does_not_cancel_watches_on_other_keys():
    cluster = HarnessCluster(history_bytes=10_000)
    north, south = cluster.tenant("north", b"b/"), cluster.tenant("south", b"a", b"c")
    cluster.harness.grant(cluster.name, "root")
    async with streams(cluster, 1) as (client,):
        await client.create(b"a")
        await client.create(b"c")
        cluster.is_silent = True
        south.put(b"a", b"0")
        for value in numbers(30):
            north.put(b"b/1", value)
        assert cluster.status().oldest > 2
        cluster.is_silent = False
        south.put(b"c", b"1")
        assert sorted(await client.values(2)) == numbers(2)


# --- feeds ------------------------------------------------------------------------------------------------------------


async def test_client_watches_share_one_cluster_watch_until_the_last_is_cancelled():
    cluster = HarnessCluster()
    async with streams(cluster, 3) as clients:
        tasks = asyncio.all_tasks()
        for client in clients:
            for key in numbers(10, 30):
                await client.create(key)
        await turns()
        assert cluster.watches == [(b"10", b"29\0")]
        cluster.put(b"17", b"x")
        assert [await client.values(1) for client in clients] == [[b"x"]] * 3
        for client in clients:
            assert cluster.watches
            for number in range(20):
                client.cancel(number)
                assert (await client.responses.get()).canceled
        await turns()
        assert not cluster.watches
        assert len(asyncio.all_tasks()) <= len(tasks) + 3 * len(clients)  # the streams' own tasks


async def test_a_gateway_watches_only_the_prefixes_that_it_may_read():
    cluster = HarnessCluster().tenant("north", b"a/", b"c/")
    async with streams(cluster, 1) as (client,):
        for key, end in ((b"b/1", b""), (b"a/", b"c0")):
            refused = await client.create(key, end)
            assert (refused.canceled, refused.cancel_reason) == (True, PERMISSION_DENIED.text)
        await client.create(b"a/", b"a0")
        await client.create(b"c/1")
        cluster.put(b"a/1", b"0"), cluster.put(b"c/1", b"1")
        assert sorted(await client.values(2)) == numbers(2)


async def test_a_stream_ends_when_the_gateway_loses_read_permission():
    cluster = HarnessCluster().tenant("north", b"a/")
    with pytest.RaisesGroup(Timeout, flatten_subgroups=True):
        async with streams(cluster, 1) as (client,):
            await client.create(b"a/1")
            await turns()
            cluster.harness.remove_rule(("grant", "north", "north"))
            cluster.tell()
            await turns()
    assert not cluster.watches


async def test_the_gateway_retries_a_watch_that_overloaded_replicas_reject(monkeypatch):
    monkeypatch.setattr(feeds, "_PAUSE_S", 0)
    cluster = HarnessCluster()
    watch = cluster.watch

    async def refuse_once(**_):
        monkeypatch.setattr(cluster, "watch", watch)
        raise Overloaded("too many watches")
        yield

    monkeypatch.setattr(cluster, "watch", refuse_once)
    async with streams(cluster, 1) as (client,):
        await client.create(b"a")
        cluster.put(b"a", b"1")
        assert await client.values(1) == [b"1"]


# --- progress ---------------------------------------------------------------------------------------------------------


async def test_a_progress_request_returns_the_current_revision_even_if_events_are_lagging():
    cluster = HarnessCluster()
    async with streams(cluster, 1) as (client,):
        await client.create(b"a")
        cluster.is_silent = True
        cluster.put(b"a", b"1")
        revision = cluster.put(b"other")
        client.progress()
        assert await client.values(1) == [b"1"]
        frame = await client.responses.get()
        assert (frame.watch_id, frame.header.revision, len(frame.events)) == (-1, revision, 0)


async def test_a_progress_request_is_answered_during_continuous_writes(monkeypatch):
    monkeypatch.setattr(watches, "_RETRY_S", 0)
    cluster = HarnessCluster()
    async with streams(cluster, 1) as (client,):
        await client.create(b"a")
        cluster.is_silent = True  # the feed is always behind the store
        client.progress()
        for _ in range(100):
            cluster.put(b"a")
            await turns(1)
        assert -1 in [client.responses.get_nowait().watch_id for _ in range(client.responses.qsize())]


async def test_a_pending_progress_response_waits_for_events_from_a_newly_created_watch():
    cluster = HarnessCluster()
    revision = cluster.put(b"a", b"1")
    async with streams(cluster, 1) as (client,):
        client.is_reading.clear()
        client.progress()
        client.ask(b"a", start_revision=revision)
        await turns()
        client.is_reading.set()
        created, events, progress = [await client.responses.get() for _ in range(3)]
        assert (created.created, len(events.events), progress.watch_id) == (True, 1, -1)


async def test_a_compacted_watch_is_cancelled_before_a_pending_progress_response():
    cluster = HarnessCluster()
    cluster.execute(kv.encode_compact(cluster.put(b"a")))
    async with streams(cluster, 1) as (client,):
        client.is_reading.clear()
        client.progress()
        client.ask(b"a", start_revision=1)
        await turns()
        client.is_reading.set()
        assert [frame.watch_id for frame in await client.rest()] == [0, 0, -1]


async def test_a_progress_request_is_answered_when_cluster_watches_are_at_different_revisions(monkeypatch):
    monkeypatch.setattr(watches, "_RETRY_S", 0)
    cluster = HarnessCluster().tenant("north", b"a/", b"c/")
    async with streams(cluster, 1) as (client,):
        await client.create(b"a/1")
        await client.create(b"c/1")
        cluster.delay(1, 30)  # the answer with the store's revision
        client.progress()
        await turns(10)
        revision = cluster.put(b"a/1")
        assert [(frame.watch_id, frame.header.revision) for frame in await client.rest()] == [
            (0, revision),
            (-1, revision),
        ]


async def test_widening_a_shared_watch_during_catch_up_loses_no_events():
    cluster = HarnessCluster()
    async with streams(cluster, 2) as (client, other):
        await client.create(b"a")
        cluster.is_silent = True
        revision = cluster.put(b"b", b"1")
        cluster.delay(1, 1, 30)  # the query for the events of the narrow feed
        client.progress()
        await turns(10)
        await other.create(b"b", start_revision=revision)
        assert [event.kv.value for frame in await other.rest() for event in frame.events] == [b"1"]


async def test_a_reused_watch_id_receives_no_notifications_for_the_cancelled_watch(monkeypatch):
    monkeypatch.setattr(watches, "PROGRESS_S", 0)
    cluster = HarnessCluster()
    async with streams(cluster, 1) as (client,):
        await client.create(b"a", watch_id=1, progress_notify=True)
        cluster.latency = lambda: 40
        await turns(20)  # the query for the next notification is on its way
        cluster.latency = lambda: 1
        client.cancel(1)
        client.ask(b"b", watch_id=1)
        assert (await client.rest())[-1].created


@pytest.mark.parametrize("is_cluster_away", [False, True])
async def test_shutdown_sends_progress_only_to_watches_behind_the_current_revision(monkeypatch, is_cluster_away):
    monkeypatch.setattr(watches, "_RETRY_S", 0)
    cluster, client = HarnessCluster(), Client()
    async with gateway_on(cluster) as gateway:
        service = watches.WatchService(gateway, feeds.Feeds(gateway))
        async with running(service.watch(client.asked(), client.send)):
            for key in (b"a", b"b", b"c"):
                await client.create(key)
            cluster.is_silent = not is_cluster_away
            first, last = cluster.put(b"a"), cluster.put(b"b")
            await turns()
            if is_cluster_away:
                monkeypatch.setattr(watches, "_CATCH_UP_S", 0)
                cluster.latency = lambda: 10**6
            await service.tell_positions()
            frames = await client.rest()
    told = [(frame.watch_id, [event.kv.mod_revision for event in frame.events]) for frame in frames]
    assert sorted(told, key=lambda each: each[0]) == [(0, [first]), (0, []), (1, [last]), (2, [])]
    assert {frame.header.revision for frame in frames if not frame.events} == {last}


# --- random interleavings, checked against the history ----------------------------------------------------------------

KEYS = [b"%c/%d" % (letter, number) for letter in b"ace" for number in range(3)]
RANGES = [*((key, b"") for key in KEYS), (b"a/", b"a0"), (b"a/1", b"a0"), (b"c/", b"c/2"), (b"e/", b"e0")]


@dataclass
class Expectation:
    """The events that a watch has yet to deliver."""

    request: WatchCreateRequest
    events: deque[kv.Event]
    known: int  # no notification may be below this revision


def check_frames(client: Client, frames, history: list[kv.Event], *, is_compacted: bool) -> None:
    requests = iter(client.created)
    live: dict[int, Expectation] = {}
    for frame in frames:
        revision = frame.header.revision
        if frame.created:
            request = next(requests)
            keys, since = keys_of(request.key, request.range_end), request.start_revision or revision + 1
            owed = deque(event for event in history if event.revision >= since and holds(keys, event.key))
            live[frame.watch_id] = Expectation(request, owed, request.start_revision or revision)
        elif frame.canceled:
            assert is_compacted or not frame.compact_revision
            live.pop(frame.watch_id, None)
        elif frame.events:
            watch = live[frame.watch_id]
            for got in frame.events:
                event = watch.events.popleft()
                assert (got.kv.mod_revision, got.kv.key) == (event.revision, event.key)
                assert got.kv.value == (event.entry.value if event.entry else b"")
                previous = event.previous.value if event.previous and watch.request.prev_kv else b""
                assert got.prev_kv.value == previous or (is_compacted and not got.prev_kv.value)
                watch.known = event.revision
            assert revision >= watch.known
            assert not watch.events or watch.events[0].revision > revision, "the header claims too much"
        else:
            for watch in live.values() if frame.watch_id == -1 else [live[frame.watch_id]]:
                assert not watch.events or watch.events[0].revision > revision, "false progress"
                assert revision >= watch.known, "progress goes back, or is below the first revision"
                watch.known = revision
    assert next(requests, None) is None
    assert not any(watch.events for watch in live.values())


def write(cluster: HarnessCluster, chance: random.Random) -> list[kv.Event]:
    """Change a few keys in one revision, and return the events."""
    since = cluster.status().revision + 1
    keys = chance.sample(KEYS, chance.choice([1, 1, 3]))
    writes = [kv.Put(key, b"%d" % since) if chance.random() < 0.7 else kv.Delete(key) for key in keys]
    cluster.execute(kv.encode_txn([], writes))
    return stored_events(cluster, since)


def act(client: Client, chance: random.Random, revision: int) -> None:
    number = chance.randint(1, 4)
    match chance.choice(["create", "create", "cancel", "progress", "progress", "pause", "read", "read"]):
        case "create":
            client.cancel(number)
            start = chance.choice([0, 0, chance.randint(1, revision), revision + chance.randint(0, 5)])
            flags = {name: chance.random() < 0.5 for name in ("prev_kv", "progress_notify")}
            client.ask(*chance.choice(RANGES), watch_id=number, start_revision=start, **flags)
        case "cancel":
            client.cancel(number)
        case "progress":
            client.progress()
        case "pause":
            client.is_reading.clear()
        case "read":
            client.is_reading.set()


@pytest.mark.parametrize("seed", [*range(8), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(8, 200))])
async def test_watches_match_the_store_history_under_random_client_behaviour(monkeypatch, seed):
    for module, name, value in [
        (feeds, "_WAITING_BYTES_MAX", 1500),
        (feeds, "_TAKEN_BYTES_MAX", 2500),
        (feeds, "_TAKEN_PAST_BYTES_MAX", 4000),
        (reads, "ANSWER_BYTES_MAX", 300),
        (watches, "PROGRESS_S", 0),
        (watches, "_RETRY_S", 0),
    ]:
        monkeypatch.setattr(module, name, value)
    chance, is_compacted = random.Random(seed), seed % 4 > 1
    root = HarnessCluster()
    root.harness.grant(root.name, "root")
    cluster = root.tenant("north", b"a/", b"c/", b"e/") if seed % 2 else root
    cluster.latency = lambda: chance.choice([0, 1, 2, 5, 20])
    history: list[kv.Event] = []
    async with streams(cluster, 3) as clients:
        for _ in range(300):
            if (draw := chance.random()) < 0.45:
                history += write(root, chance)
            elif draw < 0.95:
                act(chance.choice(clients), chance, root.status().revision)
            elif draw < 0.99:
                cluster.is_silent = chance.random() < 0.4
                cluster.tell()
            elif is_compacted:
                root.wait(200)
            await turns(chance.choice([0, 1, 3, 20]))
        monkeypatch.setattr(watches, "PROGRESS_S", 1000)
        cluster.is_silent, cluster.latency = False, lambda: 1
        cluster.tell()
        for client in clients:
            client.is_reading.set()
        for client in clients:
            frames = []
            while more := await client.rest() or await client.rest():
                frames += more
            check_frames(client, frames, history, is_compacted=is_compacted)


async def test_the_gateway_stops_following_a_wide_range_after_its_watch_has_ended(monkeypatch):
    monkeypatch.setattr(feeds, "_NARROWING_S", 0)
    cluster = HarnessCluster()
    followed = []
    watch = cluster.watch

    def recording(**options):
        followed.append((options["start"], options["end"], options["previous"]))
        return watch(**options)

    monkeypatch.setattr(cluster, "watch", recording)
    async with streams(cluster, 2) as (narrow, wide):
        await narrow.create(b"k")
        wide.cancel((await wide.create(b"a", b"z", prev_kv=True)).watch_id)
        await turns()
        await cluster.call(kv.encode_put(b"k", b"1"))
        assert await narrow.values(1) == [b"1"]
    assert followed[-2:] == [(b"a", b"z", True), (b"k", b"k\0", False)]
