"""The watches and subscriptions that are waiting at a replica.

A watch with nothing to report is *quiet*: it waits in an index of ranges and costs nothing.  The replica matches each
change against that index once.  A watch that matches becomes *due*, and is polled in its tenant's turn, starting from
that change.  Matching is not charged to any tenant.  This is safe because a change that matches no watch costs the same
regardless of what is being watched, and because a watch leaves the index with its first match, so it can only match
again after a poll that the watcher has paid for.

Each connection periodically receives a WATCH_PROGRESS, which says up to which position its quiet watches have nothing
to report.  That message is queued behind the connection's due watches, so it never skips a change that has not been
sent to the client.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from bft.common.codec import Watch, WatchAnswer, WatchProgress
from bft.common.range_index import RangeIndex
from bft.consensus.replica import Replica
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.results import encode_refusal, has_code
from bft.protocol.contract.store_hooks import Changes, Quiet
from bft.protocol.messages import Seq
from bft.protocol.parameters import SECOND
from bft.protocol.rules.refusals import DENIED, RefusalKind
from bft.replica.rounds.accounts import WAITING, AccountedConnection, Accounts
from bft.replica.rounds.outgoing import Outgoing

PROGRESS_NS: Final = SECOND  # the minimum interval between two WATCH_PROGRESS messages on a connection
RECHECKED_MAX: Final = 4  # how many of a connection's quiet subscriptions are polled with each WATCH_PROGRESS
_WATCH_BYTES: Final = 768  # the memory of a waiting watch, excluding its operation and its range


@dataclass(slots=True, eq=False)
class _Watching:
    watch: Watch
    connection: AccountedConnection
    prepared: Seq  # the last prepared batch when the watch arrived
    since: int = 0  # the watch has no news before this position
    polled_at: Seq = 0  # the last executed batch at the latest poll
    size: int = 0  # the bytes charged to the account


@dataclass(slots=True)
class _Watcher:
    """The watches of one connection.  Each is quiet, due or denied."""

    progress_ns: int  # monotonic: the earliest time for the next WATCH_PROGRESS
    watches: dict[int, _Watching] = field(default_factory=dict)  # by the client's number
    due: OrderedDict[_Watching | None, None] = field(default_factory=OrderedDict)  # in turn; None: the WATCH_PROGRESS
    denied: dict[_Watching, None] = field(default_factory=dict)  # wait for the batches that were prepared
    unnamed: dict[_Watching, None] = field(default_factory=dict)  # quiet, but not listed in a WATCH_PROGRESS yet
    subscriptions: OrderedDict[_Watching, None] = field(default_factory=OrderedDict)  # quiet; polled longest ago first
    progress: tuple[int, int] = (0, 0)  # each source's position, for the latest WATCH_PROGRESS


@dataclass(slots=True)
class _Source:
    """A stream of either key changes or service events.  A position is a revision or an offset, respectively."""

    changes: Callable[[int], Changes | None]
    quiet: RangeIndex[_Watching] = field(default_factory=RangeIndex)
    position: int = 0  # all earlier changes have been matched; does not advance while no watch is quiet
    is_behind: bool = False


class Watches:
    """Serves watches and subscriptions from the current state.

    The caller must have checked that the connection is writable and that the client is still admitted.
    """

    def __init__(self, core: Replica, state: ReplicatedState, *, accounts: Accounts, outgoing: Outgoing) -> None:
        self._core = core
        self._state = state
        self._accounts = accounts
        self._outgoing = outgoing
        self._sources: Final = _Source(state.reads.changes), _Source(state.reads.emitted)  # by `is_subscription`
        self._policy = state.in_force.policy  # the policy under which the quiet watches were permitted
        self._announced: Seq | None = None  # the last executed batch at the last `announce`; None if unreadable
        self.watchers: Final[dict[AccountedConnection, _Watcher]] = {}

    def __len__(self) -> int:
        """Return the number of waiting watches."""
        return sum([len(watcher.watches) for connection, watcher in self.watchers.items() if connection.is_open])

    @property
    def is_behind(self) -> bool:
        """Whether `announce` has left changes for the next round."""
        return self._announced is not None and any(source.is_behind and source.quiet for source in self._sources)

    # --- in the connection's turns

    def on_watch(self, connection: AccountedConnection, watch: Watch, now_ns: int) -> None:
        """Register a watch, replacing the connection's previous watch with the same number.

        If the state is not readable at the moment, the watch waits for `answer_due`.
        """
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
        """Poll the connection's next due watch, or send its WATCH_PROGRESS.  Returns False if neither is due."""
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
        """Answer the watch if there is something to report, otherwise keep it waiting.

        A denial is delayed until the prepared batches are executed, because a call that granted the client the
        permission may already have returned.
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
        """Send a WATCH_PROGRESS, after which silence means that the listed watches have nothing to report.

        It therefore lists only quiet watches for which a denial would no longer be delayed.
        """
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
        """Charge the connection for a waiting watch.  If there is no room, refuse the watch and return False."""
        watch = watching.watch
        connection = watching.connection
        watching.size = _WATCH_BYTES + len(watch.operation) + (len(quiet.start) + len(quiet.end or b"") if quiet else 0)
        if not self._accounts.has_room(connection.account, WAITING, watching.size):
            self._answer(watching, encode_refusal(RefusalKind.TOO_MANY_WATCHES.error()))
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
        quiet = self._sources[watching.watch.is_subscription].quiet
        if watching in quiet:
            quiet.remove(watching)
            self.watchers[watching.connection].subscriptions.pop(watching, None)

    def _wake(self, quiet: Iterable[_Watching], since: int) -> None:
        """Mark quiet watches as due.  They have nothing to report before position `since`."""
        for watching in tuple(quiet):
            self._leave_index(watching)
            watching.since = max(watching.since, since)
            self.watchers[watching.connection].due[watching] = None

    # --- after a round

    def announce(self, now_ns: int, *, sweep: bool) -> None:
        """Match the new changes against the index, and schedule a turn for each connection with due watches.

        With `sweep`, WATCH_PROGRESS messages are scheduled as well.
        """
        executed = self._core.last_executed if self._core.readable else None
        is_news = executed != self._announced or self.is_behind
        self._announced = executed
        if is_news and executed is not None:
            self._match()
        if not (is_news or sweep):
            return
        for connection, watcher in tuple(self.watchers.items()):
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
        """Wake the watches that match new changes, or all if the changes are lost, as after a long state transfer."""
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
        """Poll the denied watches again.  They are roughly in arrival order, so only the first one is checked."""
        if next(iter(watcher.denied)).prepared <= executed:
            watcher.due.update(watcher.denied.items())
            watcher.denied.clear()

    def _plan_progress(self, watcher: _Watcher, executed: Seq, now_ns: int) -> None:
        """Schedule a WATCH_PROGRESS, and poll a few subscriptions, whose permission may depend on any of the state."""
        keys, events = [source.position if source.quiet else 0 for source in self._sources]
        unchecked = [each for each in islice(watcher.subscriptions, RECHECKED_MAX) if each.polled_at != executed]
        if None not in watcher.due and (unchecked or watcher.unnamed or watcher.progress != (keys, events)):
            watcher.progress = (keys, events)
            watcher.progress_ns = now_ns + PROGRESS_NS
            self._wake(unchecked, events)
            watcher.due[None] = None
