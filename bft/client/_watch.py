"""The watches and subscriptions of a client: when to ask each replica for changes.

A question stays at its replica until there is news, so a quiet watch sends nothing and has no timer.  Each replica says
in one WATCH_PROGRESS how far all its waiting questions have nothing.  The client only notes that, and a watch looks at
the note when it needs its position.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from typing import Any, Final, Generic, Protocol

from bft.client._event_merger import EventMerger, T
from bft.client._feeds import Feed, position_of
from bft.client._ports import ReplicaConnections
from bft.codec import Watch, WatchAnswer, WatchProgress, encode_frame
from bft.core.quorum import Quorums
from bft.errors import ApplicationError, BftError, Overloaded
from bft.protocol.messages import ReplicaId
from bft.service.results import NotOk, Ok, decode_result

PROGRESS_S: Final = 1.0  # how often a quiet watch with `progress` looks at its position
PAUSE_S: Final = 1.0  # at least, until a replica that answered with an error is asked again
POLL_PAUSE_S: Final = 0.05  # until a replica is asked again whose answer brought no news; doubles each time
PAUSE_MAX_S: Final = 5.0
_ANSWER_BYTES_MAX: Final = 4 << 20
_TOO_MANY: Final = "too_many_watches"


class WatchConnections(ReplicaConnections, Protocol):
    """A question is sent only once on a connection, so it must not be lost."""

    def has_room(self, replica: ReplicaId) -> bool:
        """Whether a frame that is sent now arrives, unless the connection ends."""
        ...


class NoEvents(ValueError):
    """A well-formed answer without events: ask again later."""


@dataclass(slots=True)
class _Source:
    """One replica, as one watch sees it."""

    nonce: int | None = None  # of the open question
    since: int = 0  # likewise
    is_named: bool = False  # the replica's WATCH_PROGRESS covers the open question
    pause: asyncio.TimerHandle | None = None  # the replica is not asked before this has fired
    pause_s: float = POLL_PAUSE_S  # of the next pause


class WatchStream(Generic[T]):
    """One watch or subscription: asks every replica and merges their answers."""

    def __init__(self, number: int, hub: "ClientWatches", feed: Feed[T], since: int) -> None:
        self.number = number
        self._hub = hub
        self._feed = feed
        quorums = hub.quorums
        self._quorums = quorums
        self._merger: EventMerger[T] = EventMerger(quorums, since)
        self._sources = [_Source() for _ in range(quorums.n)]
        self._errors: dict[ReplicaId, NotOk] = {}
        self._failure: BftError | None = None
        self._changes: list[T] = []
        self._news = asyncio.Event()

    @property
    def position(self) -> int:
        """Right after `next`: all changes before this position were returned."""
        return self._merger.position

    async def next(self, timeout: float | None) -> list[T]:
        """The next changes; perhaps none, at the latest after `timeout`.

        Raises `Feed.too_late`, Overloaded or ApplicationError.
        """
        self._news.clear()
        if not self._changes:
            self._check()
            self._ask_all()
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    await self._news.wait()
            self._take_progress()
            self._check()
        changes = self._changes
        self._changes = []
        self._ask_all()
        return changes

    def fail(self, error: BftError) -> None:
        """End the watch with this error."""
        self._failure = error
        self._news.set()

    def enter_epoch(self, quorums: Quorums) -> None:
        """Continue with the replicas of a new epoch."""
        self._take_progress()
        for source in self._sources:
            self._reset(source)
        self._quorums = quorums
        self._merger = EventMerger(quorums, self._merger.position)
        self._sources = [_Source() for _ in range(quorums.n)]
        self._errors.clear()
        self._news.set()

    def on_connected(self, replica: ReplicaId) -> None:
        """Ask again on a new connection, because the question on the old connection is lost."""
        self._take_progress()
        self._reset(self._sources[replica])
        self._ask(replica)

    def on_named(self, replica: ReplicaId) -> None:
        """The open question waits at the replica, which so has no objection to it any more."""
        self._sources[replica].is_named = True
        self._errors.pop(replica, None)

    def on_answer(self, replica: ReplicaId, result: bytes) -> None:
        self._take_progress()
        source = self._sources[replica]
        self._reset(source)
        before = len(self._changes)
        position = self.position
        try:
            self._take(replica, source.since, result)
        except ValueError:
            self._pause(replica, PAUSE_S)
        else:
            if len(self._changes) > before:
                for each in self._sources:
                    each.pause_s = POLL_PAUSE_S
            elif self.position > position:  # the replicas page through changes that the feed leaves out
                for each in self._sources:
                    _end_pause(each)
            elif self._merger.wants(replica):
                self._pause(replica, POLL_PAUSE_S)
        if self._changes or self._errors or self._merger.compacted is not None:
            self._news.set()
        if not self._changes:
            self._ask_all()

    def _take_progress(self) -> None:
        """Count the replicas' word that the questions which wait there have no news."""
        for replica, source in enumerate(self._sources):
            if source.is_named:
                self._changes += self._merger.on_quiet(replica, self._hub.progress[replica][self._feed.is_subscription])

    def _pause(self, replica: ReplicaId, least_s: float) -> None:
        """Ask the replica later, so that a replica that answers at once cannot keep the client busy."""
        source = self._sources[replica]
        pause_s = max(least_s, source.pause_s)
        source.pause = asyncio.get_running_loop().call_later(pause_s, self._on_pause_timeout, source)
        source.pause_s = min(2 * source.pause_s, PAUSE_MAX_S)

    def _on_pause_timeout(self, source: _Source) -> None:
        source.pause = None
        if not self._changes:
            self._take_progress()
            self._ask_all()

    def _reset(self, source: _Source) -> None:
        """Give up the open question, and let the replica be asked at once."""
        if source.nonce is not None:
            del self._hub.questions[source.nonce]
        source.nonce = None
        source.is_named = False
        _end_pause(source)

    def _ask_again(self) -> None:
        """Have every replica asked from the position on.  A question that waits would otherwise wait for ever."""
        self._merger.forget_answers()
        for source in self._sources:
            if source.is_named:
                self._reset(source)

    def _take(self, replica: ReplicaId, since: int, result: bytes) -> None:
        """Raises ValueError for an answer that brings no events, or that no correct replica gives."""
        if len(result) > _ANSWER_BYTES_MAX:
            raise ValueError("an answer longer than any")
        decoded = decode_result(result)
        if not isinstance(decoded, Ok):
            self._errors[replica] = decoded
            if self._refusals(decoded) >= self._quorums.weak:
                self._ask_again()
            raise NoEvents(decoded.code)
        self._errors.pop(replica, None)
        page = self._feed.decode(decoded.value)
        if isinstance(page, int):
            self._merger.on_compacted(replica, since, page)
            if self._merger.is_being_compacted:
                self._ask_again()
            raise NoEvents("compacted")
        self._changes += self._merger.add(replica, since, *page)

    def _check(self) -> None:
        if self._failure is not None:
            raise self._failure
        oldest = self._merger.compacted
        if oldest is not None and not self._changes:
            raise self._feed.too_late(oldest)
        errors = list(self._errors.values())
        # A replica that is full does no harm while f+1 other replicas hold the watch.
        if sum(error.code == _TOO_MANY for error in errors) >= self._quorums.n - self._quorums.f:
            raise Overloaded("the replicas hold as many watches as they can: try again later")
        # f+1 refusals prove nothing: f liars may repeat the refusal of a replica that has not executed a grant yet.
        for error in errors:
            if self._refusals(error) >= self._quorums.quorum:
                raise ApplicationError(error.code, error.message)

    def _refusals(self, error: NotOk) -> int:
        """How many replicas refuse the question with this error."""
        return 0 if error.code == _TOO_MANY else list(self._errors.values()).count(error)

    def _ask_all(self) -> None:
        for replica in range(self._quorums.n):
            self._ask(replica)

    def _ask(self, replica: ReplicaId) -> None:
        source = self._sources[replica]
        hub = self._hub
        is_due = source.nonce is None and source.pause is None
        if not (is_due and self._merger.wants(replica) and hub.connections.is_up(replica)):
            return
        if not hub.connections.has_room(replica):
            self._pause(replica, PAUSE_S)
            return
        source.nonce, source.since = next(hub.nonces), self._merger.ask(replica)
        hub.questions[source.nonce] = self, replica
        watch = Watch(self.number, source.nonce, self._feed.question(source.since), self._feed.is_subscription)
        hub.connections.send(replica, encode_frame(watch))

    def end(self) -> None:
        """Cancel the watch at the replicas."""
        for replica, source in enumerate(self._sources):
            self._reset(source)
            self._hub.connections.send(replica, encode_frame(Watch(self.number, 0, b"")))


def _end_pause(source: _Source) -> None:
    if source.pause is not None:
        source.pause.cancel()
        source.pause = None


class ClientWatches:
    """All watches and subscriptions of one client."""

    def __init__(self, quorums: Quorums, connections: WatchConnections, *, watches_max: int) -> None:
        self.quorums = quorums
        self.connections = connections
        self.nonces = count(1)
        self.questions: Final[dict[int, tuple[WatchStream[Any], ReplicaId]]] = {}  # that are open, by nonce
        self.progress = [(0, 0)] * quorums.n  # on each replica's connection; by `is_subscription`
        self._watches_max = watches_max
        self._streams: dict[int, WatchStream[Any]] = {}
        self._free: list[int] = []  # numbers are used again, which also ends a watch whose cancellation was lost

    def __len__(self) -> int:
        return len(self._streams)

    async def follow(self, feed: Feed[T], since: int, *, progress: bool) -> AsyncGenerator[T, None]:
        """The feed's changes from position `since` on, until the caller stops asking."""
        if len(self._streams) >= self._watches_max:
            raise Overloaded(f"this client has {self._watches_max} watches already: end some, or set watches_max")
        number = self._free.pop() if self._free else len(self._streams)
        stream = self._streams[number] = WatchStream(number, self, feed, since)
        try:
            while True:
                changes = await stream.next(PROGRESS_S if progress else None)
                if progress and not changes and stream.position > since:
                    since = stream.position
                    yield feed.progress(since - 1)
                for change in changes:
                    since = position_of(change) + 1
                    yield change
        finally:
            del self._streams[number]
            self._free.append(number)
            stream.end()

    def enter_epoch(self, quorums: Quorums) -> None:
        """Continue with the replicas of a new epoch."""
        self.quorums = quorums
        for stream in self._streams.values():
            stream.enter_epoch(quorums)
        self.progress = [(0, 0)] * quorums.n

    def close(self, error: BftError) -> None:
        """End every watch with this error."""
        for stream in self._streams.values():
            stream.fail(error)

    def on_connected(self, replica: ReplicaId) -> None:
        """The connection to a replica came up."""
        for stream in self._streams.values():
            stream.on_connected(replica)
        self.progress[replica] = 0, 0

    def on_answer(self, replica: ReplicaId, answer: WatchAnswer) -> None:
        stream = self._asker(replica, answer.nonce)
        if stream is not None:
            stream.on_answer(replica, answer.result)

    def on_progress(self, replica: ReplicaId, progress: WatchProgress) -> None:
        for nonce in progress.named:
            stream = self._asker(replica, nonce)
            if stream is not None:
                stream.on_named(replica)
        keys, events = self.progress[replica]
        self.progress[replica] = max(keys, progress.keys), max(events, progress.events)

    def _asker(self, replica: ReplicaId, nonce: int) -> WatchStream[Any] | None:
        """A liar can guess the nonces of the questions to other replicas."""
        stream, asked = self.questions.get(nonce, (None, None))
        return stream if asked == replica else None
