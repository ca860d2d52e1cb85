"""The watches and subscriptions of a client: when to ask each replica for changes."""

import asyncio
from collections.abc import AsyncGenerator
from itertools import count
from typing import Any, Final, Generic

from bft.client._event_merger import EventMerger, T
from bft.client._feeds import Feed
from bft.client._ports import Connections
from bft.codec import Watch, WatchAnswer, encode_frame
from bft.core.quorum import Quorums
from bft.errors import ApplicationError, BftError, Compacted, Overloaded
from bft.protocol.messages import ReplicaId
from bft.service.results import Error, Ok, decode_result

WAIT_S: Final = 5.0  # a replica that has no news answers after this time
OVERDUE_S: Final = WAIT_S + 5.0  # a replica that has not answered by then is asked again
PAUSE_S: Final = 1.0  # until a replica that answered with an error is asked again
POLL_PAUSE_S: Final = 0.05  # at most, until a replica is asked again whose answer brought no news
_CHECK_S: Final = 1.0  # how often a waiting stream looks for overdue answers
_ANSWER_BYTES_MAX: Final = 4 << 20
_TOO_MANY: Final = "too_many_watches"


class NoEvents(ValueError):
    """A well-formed answer without events: ask again later."""


class WatchStream(Generic[T]):
    """One watch or subscription: asks every replica and merges their answers."""

    def __init__(self, number: int, hub: "ClientWatches", feed: Feed[T], since: int) -> None:
        self.number = number
        self._hub = hub
        self._feed = feed
        quorums = hub.quorums
        self._quorums = quorums
        self._merger: EventMerger[T] = EventMerger(quorums, since)
        self._asked: list[tuple[int, int] | None] = [None] * quorums.n  # nonce and revision of each open question
        self._again_at = [0.0] * quorums.n  # not to be asked before, in the loop's time
        self._paused: set[ReplicaId] = set()  # not to be asked until the timer has fired
        self._pause_timer: asyncio.TimerHandle | None = None
        self._errors: dict[ReplicaId, Error] = {}
        self._failure: BftError | None = None
        self._changes: list[T] = []
        self._news = asyncio.Event()

    @property
    def position(self) -> int:
        """Right after `next`: all changes before this revision were returned."""
        return self._merger.position

    async def next(self) -> list[T]:
        """The next changes, or none after a while.  Raises Compacted, Overloaded or ApplicationError."""
        self._news.clear()
        if not self._changes:
            self._check()
            self._ask_all()
            try:
                async with asyncio.timeout(_CHECK_S):
                    await self._news.wait()
            except TimeoutError:
                pass
            self._check()
        changes, self._changes = self._changes, []
        self._ask_all()
        return changes

    def fail(self, error: BftError) -> None:
        """End the watch with this error."""
        self._failure = error
        self._news.set()

    def enter_epoch(self, quorums: Quorums) -> None:
        """Continue with the replicas of a new epoch."""
        self._quorums = quorums
        self._merger = EventMerger(quorums, self._merger.position)
        self._asked = [None] * quorums.n
        self._again_at = [0.0] * quorums.n
        self._paused.clear()
        self._errors.clear()

    def on_connected(self, replica: ReplicaId) -> None:
        """Ask again on a new connection, because the query on the old connection is lost."""
        self._asked[replica] = None
        self._again_at[replica] = 0.0
        self._paused.discard(replica)
        self._ask(replica, asyncio.get_running_loop().time())

    def on_answer(self, replica: ReplicaId, answer: WatchAnswer) -> None:
        asked = self._asked[replica]
        if asked is None or asked[0] != answer.nonce:
            return
        self._asked[replica] = None
        before, position = len(self._changes), self.position
        try:
            self._take(replica, asked[1], answer.result)
        except ValueError:
            self._again_at[replica] = asyncio.get_running_loop().time() + PAUSE_S
        else:
            self._again_at[replica] = 0.0
            if len(self._changes) == before and self.position > position:
                self._paused.clear()  # the replicas page through changes that the feed leaves out
            elif len(self._changes) == before and self._merger.wants(replica):
                self._pause(replica)
        if self._changes or self._errors or self._merger.compacted is not None:
            self._news.set()
        if not self._changes:
            self._ask_all()

    def _pause(self, replica: ReplicaId) -> None:
        """Ask the replica a little later, so that a replica that answers at once cannot keep the client busy."""
        self._paused.add(replica)
        if self._pause_timer is None:
            self._pause_timer = asyncio.get_running_loop().call_later(POLL_PAUSE_S, self._on_pause_timeout)

    def _on_pause_timeout(self) -> None:
        self._pause_timer = None
        self._paused.clear()
        if not self._changes:
            self._ask_all()

    def _take(self, replica: ReplicaId, since: int, result: bytes) -> None:
        """Raises ValueError for an answer that brings no events, or that no correct replica gives."""
        if len(result) > _ANSWER_BYTES_MAX:
            raise ValueError("an answer longer than any")
        decoded = decode_result(result)
        if not isinstance(decoded, Ok):
            self._errors[replica] = decoded
            if self._refusals(decoded) >= self._quorums.weak:
                self._merger.forget_answers()
            raise NoEvents(decoded.code)
        self._errors.pop(replica, None)
        page = self._feed.decode(decoded.value)
        if isinstance(page, int):
            self._merger.on_compacted(replica, since, page)
            raise NoEvents("compacted")
        self._changes += self._merger.add(replica, since, *page)

    def _check(self) -> None:
        if self._failure is not None:
            raise self._failure
        oldest = self._merger.compacted
        if oldest is not None and not self._changes:
            raise Compacted(oldest)
        errors = list(self._errors.values())
        # A replica that is full does no harm while f+1 other replicas hold the watch.
        if sum(error.code == _TOO_MANY for error in errors) >= self._quorums.n - self._quorums.f:
            raise Overloaded("the replicas hold as many watches as they can: try again later")
        # f+1 refusals prove nothing: f liars may repeat the refusal of a replica that has not executed a grant yet.
        for error in errors:
            if self._refusals(error) >= self._quorums.quorum:
                raise ApplicationError(error.code, error.message)

    def _refusals(self, error: Error) -> int:
        """How many replicas refuse the question with this error."""
        return 0 if error.code == _TOO_MANY else list(self._errors.values()).count(error)

    def _ask_all(self) -> None:
        now = asyncio.get_running_loop().time()
        for replica in range(self._quorums.n):
            self._ask(replica, now)

    def _ask(self, replica: ReplicaId, now: float) -> None:
        is_due = now >= self._again_at[replica] and replica not in self._paused
        if not (is_due and self._merger.wants(replica) and self._hub.connections.is_up(replica)):
            return
        since = self._merger.ask(replica)
        nonce = next(self._hub.nonces)
        self._asked[replica] = nonce, since
        self._again_at[replica] = now + OVERDUE_S
        self._send(replica, since, nonce=nonce, wait_ms=round(WAIT_S * 1000))

    def _send(self, replica: ReplicaId, since: int, *, nonce: int, wait_ms: int) -> None:
        watch = Watch(self.number, nonce, wait_ms, self._feed.question(since), self._feed.is_subscription)
        self._hub.connections.send(replica, encode_frame(watch))

    def end(self) -> None:
        """Cancel the watch at the replicas."""
        if self._pause_timer is not None:
            self._pause_timer.cancel()
        for replica, asked in enumerate(self._asked):
            if asked is not None:
                self._send(replica, asked[1], nonce=0, wait_ms=0)


class ClientWatches:
    """All watches and subscriptions of one client."""

    def __init__(self, quorums: Quorums, connections: Connections, *, watches_max: int) -> None:
        self.quorums = quorums
        self.connections = connections
        self.nonces = count(1)
        self._watches_max = watches_max
        self._streams: dict[int, WatchStream[Any]] = {}

    def __len__(self) -> int:
        return len(self._streams)

    async def follow(self, feed: Feed[T], since: int) -> AsyncGenerator[T | int, None]:
        """The feed's changes from revision `since` on, until the caller stops asking.

        A revision in place of a change says that the feed has nothing else up to that revision.
        """
        number = next((number for number in range(self._watches_max) if number not in self._streams), None)
        if number is None:
            raise Overloaded(f"this client has {self._watches_max} watches already: end some, or set watches_max")
        stream = self._streams[number] = WatchStream(number, self, feed, since)
        try:
            while True:
                changes = await stream.next()
                if not changes and stream.position > since:
                    since = stream.position
                    yield since - 1
                for change in changes:
                    since = change.revision + 1
                    yield change
        finally:
            del self._streams[number]
            stream.end()

    def enter_epoch(self, quorums: Quorums) -> None:
        """Continue with the replicas of a new epoch."""
        self.quorums = quorums
        for stream in self._streams.values():
            stream.enter_epoch(quorums)

    def close(self, error: BftError) -> None:
        """End every watch with this error."""
        for stream in self._streams.values():
            stream.fail(error)

    def on_connected(self, replica: ReplicaId) -> None:
        """The connection to a replica came up."""
        for stream in self._streams.values():
            stream.on_connected(replica)

    def on_answer(self, replica: ReplicaId, answer: WatchAnswer) -> None:
        for stream in self._streams.values():
            stream.on_answer(replica, answer)
