"""Open watches at individual correct replicas, and check that they report every change exactly once and in order.

The SDK accepts an event only if f + 1 replicas report it.  That is sufficient as long as each correct replica tells the
truth, which this module checks against the clients' acknowledged writes and against the other replicas' answers.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from bft.common.codec import Watch, WatchAnswer, WatchProgress
from bft.kv.encoding import decode_events, encode_events
from bft.kv.types import Event
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.messages import ClientKey
from bft.sim.linearizability.history import PutAction, RecordedCall
from bft.sim.machine.hosts import Host
from bft.sim.machine.transport import SimulatedTransport
from bft.sim.scheduler import Scheduler
from bft.sim.signatures.symbolic import Registry

_RANGES: Final = ((b"key-", b"key."), (b"key-1", b"key-3"))  # by the watch's number: all keys, and some

type Change = tuple[int, bytes, bytes | None]  # revision, key, and the value unless the key was removed


@dataclass(frozen=True, slots=True)
class _Claim:
    """A replica's claim that these are all the changes to a range, from revision `since` to just before `until`."""

    watch: int
    since: int
    until: int
    changes: tuple[Change, ...]

    def covers(self, change: Change) -> bool:
        start, end = _RANGES[self.watch]
        return self.since <= change[0] < self.until and start <= change[1] < end


@dataclass(slots=True)
class _Watcher:
    """The watches at one machine."""

    host: Host
    transport: SimulatedTransport | None = None
    since: list[int] = field(default_factory=lambda: [1] * len(_RANGES))  # by watch: the next revision
    open: dict[int, int] = field(default_factory=dict)  # by nonce: the watch
    named: set[int] = field(default_factory=set)  # nonces
    denied: set[int] = field(default_factory=set)  # watches whose latest answer was the policy's denial


class Watchers:
    """Keeps watches open at the given machines, across restarts and epochs."""

    def __init__(
        self, hosts: Iterable[Host], key: ClientKey, scheduler: Scheduler, registry: Registry, pause_ns: int
    ) -> None:
        """Create the watchers.  `pause_ns` is the delay before renewing a watch or retrying a connection."""
        self._watchers = {host.address: _Watcher(host) for host in hosts}
        self._key = key
        self._scheduler = scheduler
        self._registry = registry
        self._pause_ns = pause_ns
        self._nonces = count(1)
        self._claims: list[_Claim] = []

    def start(self) -> None:
        """Open any watches that are not currently open, and repeat this after each pause."""
        for watcher in self._watchers.values():
            host = watcher.host = watcher.host.current
            transport = host.connect_client(self._key)
            if transport is not watcher.transport:
                watcher.transport = transport
                watcher.open.clear()
            for watch, (start, end) in enumerate(_RANGES):
                if transport is not None and watch not in watcher.open.values():
                    nonce = next(self._nonces)
                    watcher.open[nonce] = watch
                    operation = encode_events(watcher.since[watch], start, end)
                    host.receive_from_client(self._key, self._registry.seal(Watch(watch, nonce, operation)))
        if self._watchers:
            self._scheduler.after(self._pause_ns, self.start)

    def on_answer(self, host: Host, answer: WatchAnswer | WatchProgress) -> None:
        watcher = self._watchers[host.address]
        if isinstance(answer, WatchProgress):
            watcher.named.update(answer.named)
            for nonce, quiet in watcher.open.items():
                if nonce in watcher.named:
                    self._claims.append(_Claim(quiet, watcher.since[quiet], answer.keys, ()))
            return
        watch = watcher.open.pop(answer.nonce)
        result = decode_result(answer.result)
        if not isinstance(result, Ok):
            watcher.denied.add(watch)
            return
        watcher.denied.discard(watch)
        found = decode_events(result.value)
        if isinstance(found, int):  # the history before this revision has been discarded
            watcher.since[watch] = found
            return
        changes = tuple(map(_change, found.events))
        self._claims.append(_Claim(watch, watcher.since[watch], found.next, changes))
        watcher.since[watch] = found.next

    def lagging(self, hosts: Iterable[Host], history: Iterable[RecordedCall]) -> list[Host]:
        """Return the hosts at which an open watch has not yet reported the latest acknowledged write."""
        writes = list(_writes(history))
        lagging = []
        for host in hosts:
            watcher = self._watchers.get(host.address)
            if watcher is None:
                continue
            for watch in set(watcher.open.values()) - watcher.denied:
                unreported = _Claim(watch, watcher.since[watch], 1 << 64, ())
                if any(map(unreported.covers, writes)):
                    lagging.append(host)
        return lagging

    def trouble(self, history: Iterable[RecordedCall]) -> str:
        """Describe the first problem in the answers received so far, or return "" if there is none."""
        known = {*_writes(history), *[change for claim in self._claims for change in claim.changes]}
        for claim in self._claims:
            expected = sorted(filter(claim.covers, known), key=lambda change: change[:2])
            revisions = [change[0] for change in claim.changes]
            if sorted(claim.changes, key=lambda change: change[:2]) != expected or revisions != sorted(revisions):
                due = [change[0] for change in expected]
                return (
                    f"a watch from revision {claim.since} to {claim.until} reported the changes {revisions}, "
                    f"expected {due}"
                )
        return ""


def _change(event: Event) -> Change:
    return event.revision, event.key, None if event.entry is None else event.entry.value


def _writes(history: Iterable[RecordedCall]) -> Iterator[Change]:
    for call in history:
        if isinstance(call.action, PutAction) and call.witness is not None and call.witness.index:
            yield call.witness.index, call.action.key, call.action.value
