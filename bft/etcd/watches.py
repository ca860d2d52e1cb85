"""etcd's service Watch: any number of watches, on any number of streams, all fed by the mirror."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from itertools import count
from typing import Final

from bft.etcd.checks import Keys, holds, keys_of
from bft.etcd.gateway import Gateway, Send
from bft.etcd.messages import (
    Event,
    EventType,
    FilterType,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)
from bft.etcd.mirror import INCOMPLETE, KeyChange, RevisionChange
from bft.etcd.transactions import fill

PROGRESS_S: Final = 5.0  # between progress notifications of an idle watch
FRAME_BYTES_MAX: Final = 2 << 20  # of a frame, if the watch takes fragments
_ROUND_BYTES_MAX: Final = 8 << 20  # of one watch's events at a time; one revision's may go past it
_FIRST_KEY: Final = b"\0"
_NO_WATCH: Final = -1  # the watch ID of a response that is about no watch, or about the whole stream


@dataclass(slots=True, eq=False)
class Watcher:
    """A watch that has seen everything before revision `position`. A watcher in `Stream._late` has news."""

    number: int
    keys: Keys
    request: WatchCreateRequest
    position: int
    begins: int  # the mirror's oldest revision when the watch began; the entries replaced then are not known
    is_quiet: bool = True  # no events since the last progress notification

    def wants(self, change: KeyChange) -> bool:
        """Whether the watch is about this change."""
        if not holds(self.keys, change.key):
            return False
        return (FilterType.NODELETE if change.entry is None else FilterType.NOPUT) not in self.request.filters


class WatchService:
    """All watches of the gateway."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        self._streams: set[Stream] = set()
        gateway.mirror.on_change = self._on_change
        gateway.mirror.on_gap = self._on_gap

    async def watch(self, requests: AsyncIterator[WatchRequest], send: Send) -> None:
        """Serve one stream until the client is gone."""
        stream = Stream(self._gateway)
        self._streams.add(stream)
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(stream.take(requests))
                tasks.create_task(stream.notify_progress())
                await stream.deliver(send)
        finally:
            self._streams.remove(stream)

    def _on_change(self, change: RevisionChange) -> None:
        for stream in self._streams:
            stream.on_change(change)

    def _on_gap(self) -> None:
        for stream in self._streams:
            stream.on_gap()


class Stream:
    """The watches of one stream, and the responses that wait to be sent."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        self._mirror = gateway.mirror
        self._watchers: dict[int, Watcher] = {}  # until the client cancels, even if the server has ended the watch
        self._idle: set[Watcher] = set()  # watchers that have caught up with the mirror
        self._late: dict[Watcher, None] = {}  # watchers that are behind, longest late first
        self._answers: deque[WatchResponse] = deque()  # responses to requests, sent before events
        self._is_progress_wanted = False
        self._numbers = count()
        self._wake = asyncio.Event()

    # --- the client's requests ----------------------------------------------------------------------------------------

    async def take(self, requests: AsyncIterator[WatchRequest]) -> None:
        """Handle the client's requests. Watches continue after the client's last request."""
        async for request in requests:
            match request.WhichOneof("request_union"):
                case "create_request":
                    await self._gateway.follower.catch_up()  # the watch must not show earlier changes
                    self._create(request.create_request)
                case "cancel_request":
                    self._cancel(request.cancel_request.watch_id)
                case "progress_request":
                    self._is_progress_wanted = True
            self._wake.set()

    def _create(self, request: WatchCreateRequest) -> None:
        key, end = request.key or _FIRST_KEY, request.range_end
        if end not in {b"", b"\0"} and end <= key:
            self._answer(_NO_WATCH, created=True, reason="mvcc: watcher range is empty")
        elif request.watch_id and request.watch_id in self._watchers:
            self._answer(_NO_WATCH, created=True, reason="mvcc: duplicate watch ID provided on the WatchStream")
        else:
            number = request.watch_id or next(number for number in self._numbers if number not in self._watchers)
            now = self._mirror.revision
            watcher = Watcher(
                number, keys_of(key, end), request, request.start_revision or now + 1, self._mirror.oldest
            )
            self._watchers[number] = watcher
            if watcher.position > now:
                self._idle.add(watcher)
            else:
                self._late[watcher] = None
            self._answer(number, created=True)

    def _cancel(self, number: int) -> None:
        watcher = self._watchers.pop(number, None)
        if watcher is not None:
            self._idle.discard(watcher)
            self._late.pop(watcher, None)
            self._answer(number, canceled=True)

    def _answer(self, number: int, *, created: bool = False, canceled: bool = False, reason: str = "") -> None:
        answer = WatchResponse(
            header=self._gateway.header(max(self._mirror.revision, 1)),
            watch_id=number,
            created=created,
            canceled=canceled or bool(reason),
            cancel_reason=reason,
        )
        self._answers.append(answer)

    # --- responses and events -----------------------------------------------------------------------------------------

    def on_change(self, change: RevisionChange) -> None:
        """Mark the watches that the change concerns."""
        news = [
            watcher
            for watcher in self._idle
            if watcher.position <= change.revision and any(watcher.wants(key) for key in change.keys)
        ]
        for watcher in news:
            watcher.position = change.revision
            self._idle.remove(watcher)
            self._late[watcher] = None
        if news:
            self._wake.set()

    def on_gap(self) -> None:
        """The mirror left changes out: end all watches, so that the clients read again."""
        self._answers.extend([self._compacted(watcher.number) for watcher in (*self._idle, *self._late)])
        self._idle.clear()
        self._late.clear()
        self._wake.set()

    async def notify_progress(self) -> None:
        """Every few seconds, send a progress notification to the idle watches that have `progress_notify`."""
        while True:
            await asyncio.sleep(PROGRESS_S)
            for watcher in self._idle if self._mirror.revision != INCOMPLETE else ():
                if watcher.is_quiet and watcher.request.progress_notify:
                    self._answer(watcher.number)
                watcher.is_quiet = True
            self._wake.set()

    async def deliver(self, send: Send) -> None:
        """Send answers and events."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            while frames := self._frames():
                for frame in frames:
                    await send(frame)

    def _frames(self) -> list[WatchResponse]:
        """The frames to send now.

        All frames are made at the same moment.  So a progress notification holds for everything that was sent earlier.
        """
        if self._mirror.revision == INCOMPLETE:
            return []  # `on_gap` follows
        frames = list(self._answers)
        self._answers.clear()
        for watcher in list(self._late):
            frames += self._news(watcher)
        if self._is_progress_wanted and not self._late:
            self._is_progress_wanted = False
            self._answer(_NO_WATCH)
            frames.append(self._answers.pop())
        return frames

    def _news(self, watcher: Watcher) -> Iterator[WatchResponse]:
        """Yield the frames with the next events of a watch, and advance the watch's position."""
        mirror = self._mirror
        if watcher.position < watcher.begins or not mirror.keeps(watcher.position):
            del self._late[watcher]
            yield self._compacted(watcher.number)
            return
        frame, size = self._frame(watcher), 0
        total = 0
        for change in mirror.changes(watcher.position):
            if total > _ROUND_BYTES_MAX:
                watcher.position = change.revision
                break
            for key in change.keys:
                if watcher.wants(key):
                    event = _event(
                        change.revision, key, with_replaced=watcher.request.prev_kv and change.revision > watcher.begins
                    )
                    event_bytes = event.ByteSize()
                    if watcher.request.fragment and size and size + event_bytes > FRAME_BYTES_MAX:
                        frame.fragment = True
                        yield frame
                        frame, size = self._frame(watcher), 0
                    frame.events.append(event)
                    size += event_bytes
                    total += event_bytes
        else:
            watcher.position = mirror.revision + 1
            del self._late[watcher]
            self._idle.add(watcher)
        if frame.events:
            watcher.is_quiet = False
            yield frame

    def _compacted(self, number: int) -> WatchResponse:
        return WatchResponse(
            header=self._gateway.header(0), watch_id=number, canceled=True, compact_revision=self._mirror.oldest
        )

    def _frame(self, watcher: Watcher) -> WatchResponse:
        return WatchResponse(header=self._gateway.header(self._mirror.revision), watch_id=watcher.number)


def _event(revision: int, change: KeyChange, *, with_replaced: bool) -> Event:
    event = Event()
    if change.entry is None:
        event.type = EventType.DELETE
        event.kv.key, event.kv.mod_revision = change.key, revision
    else:
        fill(event.kv, change.key, change.entry)
    if with_replaced and change.replaced is not None:
        fill(event.prev_kv, change.key, change.replaced)
    return event
