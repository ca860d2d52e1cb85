"""The watches and subscriptions that wait at a replica.

A watch without news is *quiet*: it waits in an index of ranges, and costs nothing.  The replica matches each change
once against that index.  A watch that a change concerns becomes *due*, and is polled in its tenant's turn, from that
change on.  Matching is no tenant's cost: a change that concerns no watch costs the same whatever is watched, and a
watch leaves the index with its first match, so that the next match follows a poll that the watcher has paid for.

Now and then each connection is told in one WATCH_PROGRESS how far its quiet watches have nothing.  That message waits
in line behind the connection's due watches, so it never passes over a change that the client has not been sent.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from bft.codec import Watch, WatchAnswer, WatchProgress
from bft.core.replica import Replica
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.messages import Seq
from bft.protocol.parameters import SECOND
from bft.range_index import RangeIndex
from bft.rounds.accounts import WAITING, AccountedConnection, Accounts
from bft.rounds.outgoing import Outgoing
from bft.rules.refusals import RefusalKind
from bft.service import DENIED
from bft.service.results import encode_refusal, has_code
from bft.service.store_hooks import Changes, Quiet

PROGRESS_NS: Final = SECOND  # at least, between two WATCH_PROGRESS of a connection
RECHECKED_MAX: Final = 4  # of a connection's quiet subscriptions, with each WATCH_PROGRESS
_WATCH_BYTES: Final = 768  # of memory for a watch that waits, besides its operation and its range


@dataclass(slots=True, eq=False)
class _Watching:
    watch: Watch
    connection: AccountedConnection
    prepared: Seq  # the last prepared batch when the watch came
    since: int = 0  # the watch has no news before this position
    polled_at: Seq = 0  # the last executed batch at the latest poll
    size: int = 0  # in the account


@dataclass(slots=True)
class _Watcher:
    """The watches of one connection.  Each is quiet, due or denied."""

    progress_ns: int  # monotonic: no WATCH_PROGRESS is due before
    watches: dict[int, _Watching] = field(default_factory=dict)  # by the client's number
    due: OrderedDict[_Watching | None, None] = field(default_factory=OrderedDict)  # in turn; None: the WATCH_PROGRESS
    denied: dict[_Watching, None] = field(default_factory=dict)  # wait for the batches that were prepared
    unnamed: dict[_Watching, None] = field(default_factory=dict)  # were found quiet, and are in no WATCH_PROGRESS yet
    subscriptions: OrderedDict[_Watching, None] = field(default_factory=OrderedDict)  # quiet; polled longest ago first
    progress: tuple[int, int] = (0, 0)  # each source's position, for the latest WATCH_PROGRESS


@dataclass(slots=True)
class _Source:
    """The changes of the keys, or the service's events.  A position is a revision of the keys, or an offset."""

    changes: Callable[[int], Changes | None]
    quiet: RangeIndex[_Watching] = field(default_factory=RangeIndex)
    position: int = 0  # the earlier changes are matched; stands still while no watch is quiet
    is_behind: bool = False


class Watches:
    """Reads the current state.  The caller has checked that the connection can be written, and is still admitted."""

    def __init__(self, core: Replica, state: ReplicatedState, *, accounts: Accounts, outgoing: Outgoing) -> None:
        self._core = core
        self._state = state
        self._accounts = accounts
        self._outgoing = outgoing
        self._sources: Final = _Source(state.reads.changes), _Source(state.reads.emitted)  # by `is_subscription`
        self._policy = state.in_force.policy  # under which the quiet watches were permitted
        self._announced: Seq | None = None  # the last executed batch at the last `announce`; None: not readable
        self.watchers: Final[dict[AccountedConnection, _Watcher]] = {}

    def __len__(self) -> int:
        """How many watches wait."""
        return sum([len(watcher.watches) for connection, watcher in self.watchers.items() if connection.is_open])

    @property
    def is_behind(self) -> bool:
        """Whether `announce` has left changes for the next round."""
        return self._announced is not None and any(source.is_behind and source.quiet for source in self._sources)

    # --- in the connection's turns

    def on_watch(self, connection: AccountedConnection, watch: Watch, now_ns: int) -> None:
        """A watch replaces the connection's watch of the same number.  It also waits while the state is unreadable."""
        watcher = self.watchers.get(connection) or self.watchers.setdefault(connection, _Watcher(now_ns + PROGRESS_NS))
        if replaced := watcher.watches.get(watch.watch):
            self._forget(replaced)
        if not watch.operation:
            return
        watching = _Watching(watch, connection, self._core.last_prepared)
        if self._core.readable:
            self._poll(watching, is_named=False)
        elif self._keep(watching):
            watcher.unnamed[watching] = watcher.due[watching] = None

    def answer_due(self, connection: AccountedConnection) -> bool:
        """Poll the connection's next due watch, or send its WATCH_PROGRESS; False if neither is due."""
        watcher = self.watchers.get(connection)
        if watcher is None or not watcher.due or not self._core.readable:
            return False
        watching, _ = watcher.due.popitem(last=False)
        if watching is None:
            self._send_progress(connection, watcher)
        else:
            is_named = watching not in watcher.unnamed
            self._forget(watching)
            self._poll(watching, is_named=is_named)
        return True

    def _poll(self, watching: _Watching, *, is_named: bool) -> None:
        """Answer the watch, or keep it.

        A denial waits for the prepared batches: a call that gave the client the right may have returned already.
        """
        watch = watching.watch
        connection = watching.connection
        executed = self._core.last_executed
        watcher = self.watchers[connection]
        remote = connection.remote
        poll = self._state.reads.poll_events if watch.is_subscription else self._state.reads.poll
        answer, quiet = poll(watch.operation, watching.since, client=remote.key, client_name=remote.subject.name)
        if quiet is None and not (executed < watching.prepared and has_code(answer, DENIED)):
            self._answer(watching, answer)
        elif self._keep(watching, quiet):
            if quiet is None:
                watcher.denied[watching] = None
            else:
                self._enter_index(watching, quiet)
            if not is_named:
                watcher.unnamed[watching] = None

    def _send_progress(self, connection: AccountedConnection, watcher: _Watcher) -> None:
        """Name only watches that are quiet and whose denial would not wait: from now on, silence means no news."""
        named = [
            each
            for each in watcher.unnamed
            if each in self._sources[each.watch.is_subscription].quiet and each.prepared <= self._core.last_executed
        ]
        for watching in named:
            del watcher.unnamed[watching]
        self._outgoing.answer_at_once(
            connection, WatchProgress(tuple([w.watch.nonce for w in named]), *watcher.progress)
        )

    def _answer(self, watching: _Watching, result: bytes) -> None:
        answer = WatchAnswer(watching.watch.nonce, self._core.last_executed, result)
        self._outgoing.answer_at_once(watching.connection, answer)

    def _keep(self, watching: _Watching, quiet: Quiet | None = None) -> bool:
        """Charge the connection for a watch that waits; if its account has no room, answer so and return False."""
        watch = watching.watch
        connection = watching.connection
        watching.size = _WATCH_BYTES + len(watch.operation) + (len(quiet.start) + len(quiet.end or b"") if quiet else 0)
        if not self._accounts.has_room(connection.account, WAITING, watching.size):
            self._answer(watching, encode_refusal(RefusalKind.TOO_MANY_WATCHES.error(), self._state.in_force.rules))
            return False
        self._accounts.add(connection, WAITING, watching.size)
        self.watchers[connection].watches[watch.watch] = watching
        return True

    def _forget(self, watching: _Watching) -> None:
        watcher = self.watchers[watching.connection]
        self._leave_index(watching)
        del watcher.watches[watching.watch.watch]
        watcher.due.pop(watching, None)
        watcher.denied.pop(watching, None)
        watcher.unnamed.pop(watching, None)
        self._accounts.add(watching.connection, WAITING, -watching.size)

    # --- the index

    def _enter_index(self, watching: _Watching, quiet: Quiet) -> None:
        source = self._sources[watching.watch.is_subscription]
        source.position = min(source.position, quiet.next) if source.quiet else quiet.next
        source.quiet.add(watching, quiet.start, quiet.end)
        watching.since = quiet.next
        watching.polled_at = self._core.last_executed
        if watching.watch.is_subscription:
            self.watchers[watching.connection].subscriptions[watching] = None

    def _leave_index(self, watching: _Watching) -> None:
        if watching in (quiet := self._sources[watching.watch.is_subscription].quiet):
            quiet.remove(watching)
            self.watchers[watching.connection].subscriptions.pop(watching, None)

    def _wake(self, quiet: Iterable[_Watching], since: int) -> None:
        """Make quiet watches due, which have no news before position `since`."""
        for watching in tuple(quiet):
            self._leave_index(watching)
            watching.since = max(watching.since, since)
            self.watchers[watching.connection].due[watching] = None

    # --- after a round

    def announce(self, now_ns: int, *, sweep: bool) -> None:
        """Match the new changes, and give a turn to the connections with due watches.  `sweep`: also tell progress."""
        executed = self._core.last_executed if self._core.readable else None
        is_news = executed != self._announced or self.is_behind
        self._announced = executed
        if is_news and executed is not None:
            self._match()
        for connection, watcher in tuple(self.watchers.items()) if is_news or sweep else ():
            if not (connection.is_open and watcher.watches):
                for watching in tuple(watcher.watches.values()):
                    self._forget(watching)
                del self.watchers[connection]
            elif executed is not None:
                if watcher.denied:
                    self._retry_denied(watcher, executed)
                if sweep and watcher.progress_ns <= now_ns:
                    self._plan_progress(watcher, executed, now_ns)
                if watcher.due:
                    self._accounts.make_ready(connection)

    def _match(self) -> None:
        """If the changes are not known any more, as after a long state transfer, each watch has to look for itself."""
        is_permitted = self._state.in_force.policy is self._policy
        self._policy = self._state.in_force.policy
        for source in self._sources:
            if not source.quiet:
                continue
            if changes := source.changes(source.position):
                holding = source.quiet.holding
                for position, key in changes.keys:
                    if concerned := holding(key):
                        self._wake(concerned, position)
                source.position = changes.next
                source.is_behind = changes.has_more
            if not (changes and is_permitted):
                self._wake(source.quiet, source.position)

    def _retry_denied(self, watcher: _Watcher, executed: Seq) -> None:
        """The watches are in the order of their arrival, or nearly, so only the first is looked at."""
        if next(iter(watcher.denied)).prepared <= executed:
            watcher.due.update(watcher.denied.items())
            watcher.denied.clear()

    def _plan_progress(self, watcher: _Watcher, executed: Seq, now_ns: int) -> None:
        """The right to subscribe may depend on any part of the state, so a few subscriptions are polled each time."""
        keys, events = [source.position if source.quiet else 0 for source in self._sources]
        unchecked = [each for each in islice(watcher.subscriptions, RECHECKED_MAX) if each.polled_at != executed]
        if None not in watcher.due and (unchecked or watcher.unnamed or watcher.progress != (keys, events)):
            watcher.progress = (keys, events)
            watcher.progress_ns = now_ns + PROGRESS_NS
            self._wake(unchecked, events)
            watcher.due[None] = None
