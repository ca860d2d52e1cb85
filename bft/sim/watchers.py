"""Watches at single correct replicas, and the check that they show every change, once and in order.

The SDK believes an event only if f + 1 replicas report it.  That is enough if each correct replica tells the truth,
which is checked here against the writes that clients know to be done, and against the other replicas' answers.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from bft.codec import Watch, WatchAnswer, WatchProgress
from bft.kv.encoding import decode_events, encode_events
from bft.kv.types import Event
from bft.protocol.messages import ClientKey
from bft.service.results import Ok, decode_result
from bft.sim.linearizability.history import PutAction, RecordedCall
from bft.sim.machine.hosts import Host
from bft.sim.machine.transport import SimulatedTransport
from bft.sim.scheduler import Scheduler
from bft.sim.signatures.symbolic import Registry

_RANGES: Final = ((b"key-", b"key."), (b"key-1", b"key-3"))  # by the watch's number: all keys, and some

Change = tuple[int, bytes, bytes | None]  # revision, key, and the value unless the key was removed


@dataclass(frozen=True, slots=True)
class _Claim:
    """A replica says that these are all changes of a range, from revision `since` to before `until`."""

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
    """Watches at the given machines, through restarts and epochs."""

    def __init__(
        self, hosts: Iterable[Host], key: ClientKey, scheduler: Scheduler, registry: Registry, pause_ns: int
    ) -> None:
        """`pause_ns`: between an answer and the next watch, and between attempts to connect."""
        self._watchers = {host.address: _Watcher(host) for host in hosts}
        self._key = key
        self._scheduler = scheduler
        self._registry = registry
        self._pause_ns = pause_ns
        self._nonces = count(1)
        self._claims: list[_Claim] = []

    def start(self) -> None:
        """Open the watches that are not open, now and after each pause."""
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
        if isinstance(found, int):  # the history is gone up to there
            watcher.since[watch] = found
            return
        changes = tuple(map(_change, found.events))
        self._claims.append(_Claim(watch, watcher.since[watch], found.next, changes))
        watcher.since[watch] = found.next

    def lagging(self, hosts: Iterable[Host], history: Iterable[RecordedCall]) -> list[Host]:
        """The hosts at which an open watch has not shown the latest acknowledged write yet."""
        writes = list(_writes(history))
        return [
            host
            for host in hosts
            if (watcher := self._watchers.get(host.address))
            for watch in set(watcher.open.values()) - watcher.denied
            if any(map(_Claim(watch, watcher.since[watch], 1 << 64, ()).covers, writes))
        ]

    def trouble(self, history: Iterable[RecordedCall]) -> str:
        """What is wrong with the answers so far; empty if nothing."""
        known = {*_writes(history), *[change for claim in self._claims for change in claim.changes]}
        for claim in self._claims:
            expected = sorted(filter(claim.covers, known), key=lambda change: change[:2])
            revisions = [change[0] for change in claim.changes]
            if sorted(claim.changes, key=lambda change: change[:2]) != expected or revisions != sorted(revisions):
                due = [change[0] for change in expected]
                return f"a watch from revision {claim.since} to {claim.until} shows the changes {revisions}, not {due}"
        return ""


def _change(event: Event) -> Change:
    return event.revision, event.key, None if event.entry is None else event.entry.value


def _writes(history: Iterable[RecordedCall]) -> Iterator[Change]:
    for call in history:
        if isinstance(call.action, PutAction) and call.witness is not None and call.witness.index:
            yield call.witness.index, call.action.key, call.action.value
