"""Persist before sending: a round's messages wait for the disk, in order and bounded."""

import asyncio
import errno
import threading
import time
from collections.abc import AsyncIterator, Sequence
from types import SimpleNamespace
from typing import Any, cast

import pytest
from msgspec.structs import replace

from bft.codec import FrameSplitter, Limits, decode_body, encode_frame
from bft.core.effects import SendReply
from bft.errors import StorageFailure
from bft.node import outgoing as module
from bft.node.outgoing import LATE_MAX, ROUNDS_MAX, Outgoing, Round
from bft.protocol.messages import EarlyReply
from bft.protocol.parameters import Parameters
from bft.storage import files
from bft.storage.records import RecordType, WalEntry, retained
from bft.storage.wal import FileWal
from bft.storage.wal_format import Identity
from tests.unit.client.world import outcome_of, signed_request
from tests.unit.proofs.receipts import signed_reply

LIMITS = Limits.of(Parameters(n=4))
ENTRY = WalEntry(RecordType.LEFT_VIEW, 1, b"")


class World:
    """A WAL whose syncs wait for `disk`, and everything that was sent."""

    def __init__(self, log: FileWal) -> None:
        self.log = log
        self.sent: list[bytes] = []
        clients = SimpleNamespace(send_on=lambda _, frame: self.sent.append(frame), flush=lambda: None)
        peers = SimpleNamespace(flush=lambda: None)
        self.woken = asyncio.Event()
        self.outgoing = Outgoing(log, cast("Any", peers), cast("Any", clients), self.woken.set)


@pytest.fixture
async def world(tmp_path) -> AsyncIterator[World]:
    log, _ = FileWal.open(tmp_path, Identity("test", 0), retained, segment_bytes=1 << 16)
    yield World(log)
    await log.close()


def answer(size: int) -> Round:
    return Round(to_connections=[(cast("Any", None), bytes(size))])


async def test_a_disk_that_fails_when_all_before_was_written_ends_the_waiting(world, monkeypatch):
    """The earlier rounds are on disk but were not sent yet, and are never sent."""
    for _ in range(ROUNDS_MAX):
        world.outgoing.submit(Round([ENTRY], is_urgent=True))
    time.sleep(0.2)  # noqa: ASYNC251 - they are written, and the loop has not heard of it yet

    def fail(_: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    await asyncio.sleep(0)
    monkeypatch.setattr(files, "sync", fail)
    world.outgoing.submit(Round([ENTRY], is_urgent=True), spare_ns=1 << 60)
    with pytest.raises(StorageFailure):
        await world.outgoing.drain()


async def test_answers_that_wait_for_a_slow_disk_are_bounded(world, monkeypatch):
    """Queries bring no records, so that any number of rounds may answer some while the disk is busy."""
    monkeypatch.setattr(module, "WAITING_BYTES_MAX", 1000)
    disk = threading.Event()
    monkeypatch.setattr(files, "sync", lambda _: disk.wait())
    world.outgoing.submit(Round([ENTRY], is_urgent=True))
    for _ in range(10):
        assert not world.outgoing.is_full
        world.outgoing.submit(answer(100))
    world.outgoing.submit(answer(100))
    assert world.outgoing.is_full
    assert world.sent == []
    disk.set()
    await asyncio.wait_for(world.woken.wait(), 10)
    assert not world.outgoing.is_full
    assert len(world.sent) == 11


class HeldWal:
    """A WAL of which the test says what is on disk; killed processes would not tell, for the system writes for them."""

    syncs = sync_ns = bytes_written = 0

    def __init__(self) -> None:
        self.failed: asyncio.Future[StorageFailure] = asyncio.get_running_loop().create_future()
        self.written: list[int] = []  # types of the records, in their order
        self._appended: list[asyncio.Future[None]] = []

    def append(self, entries: Sequence[WalEntry], *, spare_ns: int = 0) -> asyncio.Future[None]:
        self.written += [entry.type for entry in entries]
        self._appended.append(asyncio.get_running_loop().create_future())
        return self._appended[-1]

    async def sync(self, append: int = 0) -> None:
        """Complete the sync of this call of `append`, and let all callbacks run."""
        self._appended[append].set_result(None)
        await asyncio.sleep(0)


class Held:
    """What leaves for the other replicas while `log` is held."""

    def __init__(self) -> None:
        self.log = HeldWal()
        self.sent: list[bytes] = []
        peers = cast("Any", SimpleNamespace(broadcast=self.sent.append, flush=lambda: None))
        clients = cast("Any", SimpleNamespace(flush=lambda: None))
        self.outgoing = Outgoing(cast("Any", self.log), peers, clients, lambda: None)

    def submit(self, frame: bytes, *records: RecordType, are_late: bool = False) -> None:
        entries = [WalEntry(kind, 1, b"") for kind in records]
        self.outgoing.submit(Round(entries, is_urgent=bool(entries) and not are_late, to_peers=[(None, frame)]))


@pytest.mark.parametrize("kind", RecordType)
async def test_nothing_is_said_before_its_record_is_on_disk(kind):
    held = Held()
    held.submit(b"vote", kind)
    assert held.sent == []
    await held.log.sync()
    assert held.sent == [b"vote"]


async def test_what_follows_from_a_record_waits_for_it_though_it_has_none_of_its_own():
    held = Held()
    held.submit(b"vote", RecordType.PREPARED)
    held.submit(b"status")
    assert held.sent == []
    await held.log.sync()
    assert held.sent == [b"vote", b"status"]


async def test_nothing_overtakes_what_was_decided_before():
    held = Held()
    held.submit(b"first", RecordType.PREPARED)
    held.submit(b"second", RecordType.PREPARED)
    await held.log.sync(1)
    assert held.sent == []
    await held.log.sync(0)
    assert held.sent == [b"first", b"second"]


async def test_a_late_record_holds_nothing_back_but_is_written_before_what_comes_after_it():
    held = Held()
    held.submit(b"reply", RecordType.COMMITTED, are_late=True)
    held.submit(b"prepare", RecordType.ACCEPTED, are_late=True)
    assert (held.sent, held.log.written) == ([b"reply", b"prepare"], [])
    held.submit(b"commit", RecordType.PREPARED)
    assert held.log.written == [RecordType.COMMITTED, RecordType.ACCEPTED, RecordType.PREPARED]


async def test_a_late_vote_waits_for_the_record_of_the_commit_before_it():
    """Otherwise no record would tell the restarted replica where it may have voted."""
    held = Held()
    held.submit(b"commit", RecordType.PREPARED)
    held.submit(b"prepare", RecordType.ACCEPTED, are_late=True)
    assert held.sent == []
    await held.log.sync()
    assert held.sent == [b"commit", b"prepare"]


async def test_an_early_reply_waits_for_the_prepared_certificate_of_an_earlier_round():
    log, round_, sent = HeldWal(), Round(), list[bytes]()
    clients = SimpleNamespace(is_connected=lambda _: True, send=lambda *to: sent.append(to[-1]), flush=lambda: None)
    peers = SimpleNamespace(flush=lambda: None)
    outgoing = Outgoing(cast("Any", log), cast("Any", peers), cast("Any", clients), lambda: None)
    outgoing.submit(Round([WalEntry(RecordType.PREPARED, 1, b"")], is_urgent=True))
    early = EarlyReply(0, outcome_of(signed_request(b"operation")))
    outgoing.reply(round_, [SendReply(early.outcome.client, early)])
    outgoing.submit(round_)
    assert sent == []
    await log.sync()
    assert sent == [encode_frame(early)]


async def test_the_records_of_one_round_keep_their_order():
    """A replica that lagged accepted and committed a batch in one round, and its replay then ended before the batch."""
    held = Held()
    records = [RecordType.ACCEPTED, RecordType.PREPARED, RecordType.COMMITTED]
    held.submit(b"votes", *records)
    assert held.log.written == records


async def test_records_for_which_nothing_waits_do_not_pile_up():
    held = Held()
    for _ in range(LATE_MAX + 1):
        held.submit(b"reply", RecordType.COMMITTED, are_late=True)
    assert len(held.log.written) == LATE_MAX + 1


async def test_a_tick_writes_that_a_batch_committed_only_once_no_votes_come_that_take_the_record_along():
    held = Held()
    held.submit(b"vote", RecordType.PREPARED)
    held.submit(b"reply", RecordType.COMMITTED, are_late=True)
    held.outgoing.on_tick()
    assert held.log.written == [RecordType.PREPARED]
    held.outgoing.on_tick()
    assert held.log.written == [RecordType.PREPARED, RecordType.COMMITTED]


def replies_in(frames: list[tuple[bytes, int, bytes]]) -> list[list[int]]:
    """The numbers of the requests that each frame answers."""
    found = []
    for _, _, frame in frames:
        ((kind, body),) = FrameSplitter(LIMITS.sdk).feed(frame)
        found.append([reply.outcome.number for reply in decode_body(kind, body, LIMITS).unverified.replies])
    return found


async def test_what_a_batch_brought_a_session_travels_in_one_frame_and_a_large_result_alone():
    clients = cast("Any", SimpleNamespace(is_connected=lambda client: client != bytes(32)))
    log = cast("Any", SimpleNamespace(failed=asyncio.get_running_loop().create_future()))
    outgoing = Outgoing(log, cast("Any", None), clients, lambda: None)
    requests = [signed_request(b"operation", number=number) for number in range(1, 5)]
    outcomes = [outcome_of(request) for request in requests]
    outcomes[1] = replace(outcomes[1], results=(bytes(5000),))
    outcomes.append(replace(outcomes[0], session=outcomes[0].session + 1, number=5))
    outcomes.append(replace(outcomes[0], client=bytes(32), number=6))
    outcomes.append(replace(outcomes[0], name="", number=7))  # a frame has one name, and the session has just ended
    round_ = Round()
    signed = signed_reply(outcomes[0], 0, others=len(outcomes) - 1)
    replies = [replace(signed, outcome=outcome) for outcome in outcomes]
    outgoing.reply(round_, [SendReply(reply.outcome.client, reply) for reply in replies])
    assert replies_in(round_.to_clients) == [[2], [1, 3, 4], [5], [7]]
