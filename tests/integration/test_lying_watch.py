"""Watches of the SDK against real nodes, while one node lies to all watchers from the first answer on."""

import asyncio
import random
from collections.abc import Callable
from contextlib import AsyncExitStack, aclosing
from typing import Any

import msgpack
import pytest

import bft
from bft import kv
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.results import Ok, decode_result, encode_error, encode_ok
from bft.protocol.contract.store_hooks import PollResult
from bft.service import StateMachine
from tests.helpers.execution.altered_reads import AlteredReads
from tests.helpers.nodes.cluster import make_cluster, replica_config, running
from tests.integration.sdk_clients import client_of

WRITES = 15
FAR = 1 << 60
LAST = b"k/last"
RawEvents = list[list[Any]]  # events as an answer has them: revision, kind, key, entry and previous entry
Lie = Callable[[RawEvents, int, int], tuple[RawEvents, int]]  # arguments: true events, start, true next revision


def forged(revision: int) -> list[Any]:
    return [revision, 0, b"k/forged", [b"lie", revision, revision, 1, None, 0], None]


def invents(events: RawEvents, since: int, following: int) -> tuple[RawEvents, int]:
    """An invented write, before all true events."""
    return [forged(since), *[e for e in events if e[0] != since]], following


def invents_the_future(events: RawEvents, since: int, following: int) -> tuple[RawEvents, int]:
    return [*events, forged(following + 5)], following + 6


def changes_values(events: RawEvents, since: int, following: int) -> tuple[RawEvents, int]:
    return [[*e[:3], [b"lie", *e[3][1:]], e[4]] if e[1] == kv.EventKind.PUT else e for e in events], following


def turns_writes_into_deletions(events: RawEvents, since: int, following: int) -> tuple[RawEvents, int]:
    return [[e[0], int(kv.EventKind.DELETE), e[2], None, None] for e in events], following


def withholds_some(events: RawEvents, since: int, following: int) -> tuple[RawEvents, int]:
    return events[::2], following


def withholds_all(events: RawEvents, since: int, following: int) -> tuple[RawEvents, int]:
    return [], FAR


def swaps_neighbours(events: RawEvents, since: int, following: int) -> tuple[RawEvents, int]:
    """Each revision in place, but with the events of the next revision."""
    others = [*events[1:], *events[:1]]
    return [[e[0], *other[1:]] for e, other in zip(events, others, strict=True)], following


def tells_backwards(events: RawEvents, since: int, following: int) -> tuple[RawEvents, int]:
    return events[::-1], following


def repeats(events: RawEvents, since: int, following: int) -> tuple[RawEvents, int]:
    return [e for e in events for _ in range(2)], following


def leads_back(events: RawEvents, since: int, following: int) -> tuple[RawEvents, int]:
    return [], max(since - 1, 0)


class LiesToWatchers(AlteredReads):
    """Executes correctly, but answers every watch immediately with the events as altered by `lie`."""

    def __init__(self, service, lie: Lie) -> None:
        super().__init__(service)
        self._lie = lie
        self.lied = asyncio.Event()

    def poll(self, operation: bytes, since: int = 0, *, client: bytes, client_name: str) -> PollResult:
        true = decode_result(super().poll(operation, client=client, client_name=client_name).answer)
        assert isinstance(true, Ok)
        events, following = msgpack.unpackb(true.value)
        since = msgpack.unpackb(operation)[1]
        answer = bytes(msgpack.packb(self._lie(events, since, following)))
        kv.decode_events(answer)  # a malformed lie would test nothing
        self.lied.set()
        return PollResult(encode_ok(answer))


class Says(AlteredReads):
    """Gives a fixed answer to every watch."""

    def __init__(self, service, answer: bytes) -> None:
        super().__init__(service)
        self._said = answer
        self.lied = asyncio.Event()

    def poll(self, operation: bytes, since: int = 0, *, client: bytes, client_name: str) -> PollResult:
        self.lied.set()
        return PollResult(self._said)


COMPACTED = encode_ok(bytes(msgpack.packb([FAR])))
LIES: list[Lie] = [
    invents,
    invents_the_future,
    changes_values,
    turns_writes_into_deletions,
    withholds_some,
    withholds_all,
    swaps_neighbours,
    tells_backwards,
    repeats,
    leads_back,
]
SAYS = {
    "compacted": COMPACTED,
    "an_error": encode_error("bad_operation", "you asked for nothing"),
    "too_many": encode_error("too_many_watches", "go away"),
    "garbage": b"\xff" * 64,
}


async def write(client: bft.Client, source: random.Random, lied: asyncio.Event) -> list[bft.Event]:
    """Puts, deletions and transactions, the last after a lie; returns the events that a watch has to report."""
    happened: list[bft.Event] = []
    versions: dict[bytes, tuple[int, int]] = {}  # of keys that exist: create_revision and version

    def note(revision: int, key: bytes, value: bytes | None) -> None:
        if value is None:
            del versions[key]
            happened.append(bft.Event(revision, kv.EventKind.DELETE, key, None))
            return
        created, version = versions.get(key, (revision, 0))
        versions[key] = created, version + 1
        happened.append(
            bft.Event(revision, kv.EventKind.PUT, key, kv.Entry(value, revision, created, version + 1, None))
        )

    for number in range(WRITES):
        key, value = b"k/%d" % source.randrange(4), b"%d" % number
        if source.random() < 0.2:
            deleted = await client.delete(key)
            if deleted.deleted:
                note(deleted.revision, key, None)
        elif source.random() < 0.2:
            both = await client.txn([], [bft.Put(b"k/one", value), bft.Put(b"k/two", value)])
            note(both.revision, b"k/one", value)
            note(both.revision, b"k/two", value)
        else:
            note(await client.put(key, value), key, value)
        if number % 3 == 0:
            await client.put(b"other", value)  # nobody watches this one
    await lied.wait()
    note(await client.put(LAST, b""), LAST, b"")
    return happened


async def watch_while_one_lies(
    directory, liar: int, make_state: Callable[[StateMachine], LiesToWatchers | Says]
) -> None:
    """Check that the watch reports exactly what happened, in order, from the first write to the last."""
    make_cluster(directory, durability="memory")
    lying: list[LiesToWatchers | Says] = []

    def make(service) -> ReplicatedState:
        lying.append(make_state(service))
        return lying[-1]

    async with AsyncExitStack() as stack:
        for replica in range(4):
            parts: dict[str, Any] = {"make_state": make} if replica == liar else {}
            await stack.enter_async_context(running(replica_config(directory, replica), **parts))
        client = await stack.enter_async_context(client_of(directory))
        writing = asyncio.ensure_future(write(client, random.Random(liar), lying[0].lied))
        told: list[bft.Event] = []
        async with aclosing(client.watch(b"k/", since=1)) as changes, asyncio.timeout(90):
            async for change in changes:
                told += change.events
                if told[-1].key == LAST:
                    break
        assert told == await writing


@pytest.mark.parametrize(
    ("liar", "lie"), [(at % 4, lie) for at, lie in enumerate(LIES)], ids=lambda value: getattr(value, "__name__", None)
)
async def test_a_lying_replica_can_neither_invent_nor_hide_watch_events(tmp_path, liar, lie):
    await watch_while_one_lies(tmp_path, liar, lambda service: LiesToWatchers(service, lie))


@pytest.mark.parametrize("said", SAYS)
async def test_one_replica_cannot_end_a_watch_with_a_false_answer(tmp_path, said):
    await watch_while_one_lies(tmp_path, 3, lambda service: Says(service, SAYS[said]))
