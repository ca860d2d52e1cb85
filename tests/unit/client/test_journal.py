"""A journal reader trusts no single replica, and moves on to the next when one is faulty."""

import asyncio
from collections.abc import Sequence
from contextlib import aclosing
from types import SimpleNamespace

import pytest

from bft.client import ClientClosed, JournalGap, NotAuthorised
from bft.client._journal import reader as _journal
from bft.client._journal.executed import executed_pages
from bft.client._journal.reader import JournalReader, journal_batches
from bft.client.admin import AccessDenied
from bft.common.proofs.epochs import Epochs
from bft.common.proofs.journal import verify_checkpoint
from bft.common.proofs.journal_roots import ProvenRoot
from bft.errors import NoQuorum, VerificationFailed
from bft.journal.sizes import CHUNK_BYTES
from tests.helpers.execution.archives import Down, History, Replica, Replicas, make_world, with_west_replaced

pytestmark = pytest.mark.usefixtures("simulated_clock")

ALL = list(range(1, 257))


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    """A history of 256 batches, in which batch 41 spans three chunks."""
    world = make_world(tmp_path_factory.mktemp("cluster"))
    return History(world, 256, value=lambda seq: b"x" * (2 * CHUNK_BYTES if seq == 41 else 9))


@pytest.fixture(scope="module")
def other(history):
    return History(history.world, 256, value=lambda _: b"stolen")


@pytest.fixture(autouse=True)
def _impatient(monkeypatch):
    monkeypatch.setattr(_journal, "POLL_S", 0)
    monkeypatch.setattr("bft.client._direct.stragglers.STRAGGLERS_S", 0.05)


def batches(replicas: Sequence[Replica], since: int | None = 1, *, follow: bool = False):
    reader = JournalReader(Epochs((replicas[0].history.world.config,)), Replicas(replicas, are_present=True))
    return journal_batches(reader, since, follow=follow, check=lambda: None)


async def read(replicas: Sequence[Replica], since: int | None = 1) -> list[int]:
    """Read the journal and return its sequence numbers.  The last replica must be correct."""
    found = [batch.entry async for batch in batches(replicas, since)]
    assert all(entry.encode() == replicas[-1].history.leaves[entry.seq - 1] for entry in found)
    return [entry.seq for entry in found]


@pytest.fixture
def pages(history, monkeypatch):
    """A function that reads the history as `Client.journal` does, but without operations: their results are made up."""
    monkeypatch.setattr("bft.client._journal.executed.operations_of", lambda _: [])
    reader = JournalReader(Epochs((history.world.config,)), Replicas(history.replicas(), are_present=True))
    return lambda check=lambda: None: executed_pages(reader, journal_batches(reader, 1, follow=True, check=check))


async def test_batches_that_were_downloaded_together_share_a_page_that_waits_for_no_later_one(history, pages):
    found: list[list[int]] = []
    async with aclosing(pages()) as following:
        while sum(map(len, found)) < len(ALL):
            found.append([batch.seq for batch in await asyncio.wait_for(anext(following), 5)])
    assert [seq for page in found for seq in page] == ALL
    assert len(found) <= len(ALL) // history.world.config.parameters.checkpoint_interval + 2
    assert 41 in [page[0] for page in found]  # its record needs further chunks


async def test_an_error_within_a_page_follows_the_batches_before_it(pages):
    checks = iter(range(4))  # one precedes the survey

    def check() -> None:
        if next(checks, None) is None:
            raise ClientClosed("closed")

    failing = pages(check)
    assert [batch.seq for batch in await anext(failing)] == [1, 2, 3]
    with pytest.raises(ClientClosed):
        await anext(failing)


async def test_iteration_can_start_at_any_batch(history):
    assert await read(history.replicas(), 45) == ALL[44:]


async def test_iteration_defaults_to_the_oldest_batch_that_any_replica_keeps(history):
    assert await read([*history.replicas(129)[:3], Replica(history, 65)], None) == ALL[64:]


async def test_an_old_checkpoint_from_one_replica_does_not_end_iteration_early(history):
    assert await read([Replica(history, last=32), *history.replicas()[1:]]) == ALL


async def test_no_gap_is_reported_while_one_replica_still_has_the_old_segments(history):
    assert await read([*history.replicas(193)[:3], Replica(history)]) == ALL


async def test_old_segments_are_read_from_a_lagging_replica_if_necessary(history, lies):
    assert await read([*history.replicas(65)[:3], Replica(history, last=96)]) == ALL
    assert not lies()


async def test_a_gap_error_reports_the_resume_point_and_the_unreachable_replica(history):
    with pytest.raises(JournalGap, match=r"batches 10 to 64 .*: replica 0: is down") as raised:
        await read([Down(history), *history.replicas(65)[1:]], 10)
    assert (raised.value.since, raised.value.resume) == (10, 65)


async def test_a_checkpoint_signed_by_only_one_replica_is_ignored(history, other, lies):
    assert await read([Replica(other, signers=[0]), *history.replicas(last=128)[1:]]) == ALL[:128]
    assert lies() == {"proof: replica 0"}


async def test_entries_that_do_not_match_the_signed_checkpoint_are_rejected(history, other, lies):
    liar = Replica(other)
    liar.signed = history.note(256)
    assert await read([liar, *history.replicas()[1:]]) == ALL
    assert liar.asked == 1
    assert lies() == {"journal: replica 0"}


@pytest.mark.parametrize(
    "forge",
    [lambda data: data[:-1] + b"!", lambda data: data[:1], lambda data: data + b"!", lambda _: b""],
    ids=["changed", "trickled", "too long", "withheld"],
)
async def test_the_reader_switches_replicas_after_receiving_invalid_records(history, forge, lies):
    class Forger(Replica):
        async def chunk(self, first: int, offset: int) -> bytes:
            return bytes(forge(await super().chunk(first, offset)))

    assert await read([forger := Forger(history), *history.replicas()[1:]]) == ALL
    assert forger.asked <= 3 * len(history.segments)
    assert lies() == ({"journal: replica 0"} if forge(b"records") else set())


async def test_forged_hashes_are_reported_but_missing_ones_are_not(history, other, lies):
    replicas = [Replica(other), Down(history), Replica(history, last=32), Replica(history)]
    epochs = Epochs((history.world.config,))
    found = await JournalReader(epochs, Replicas(history.replicas())).head(
        256, [ProvenRoot(verify_checkpoint(history.note(256), epochs))]
    )
    assert found is not None
    assert await JournalReader(epochs, Replicas(replicas, are_present=True)).hashes(found.head.after)
    assert lies() == {"journal: replica 0"}


class WithoutRecords(Replica):
    async def chunk(self, first: int, offset: int) -> bytes:
        return b""


async def test_old_entries_with_missing_records_do_not_block_reading_later_batches(history):
    assert await read([WithoutRecords(history), *history.replicas(65)[1:]], None) == ALL[64:]


async def test_old_entries_with_missing_records_do_not_hide_a_gap_when_following(history):
    with pytest.raises(JournalGap, match="batches 10 to 64"):
        await asyncio.wait_for(anext(batches([WithoutRecords(history), *history.replicas(65)[1:]], 10, follow=True)), 5)


@pytest.mark.parametrize("answer", [(b"\xc1", b""), None], ids=["garbage", "an earlier segment"])
async def test_a_replica_sending_invalid_segment_heads_does_not_stall_the_reader(history, answer):
    class Babbler(Replica):
        async def head(self, seq: int, size: int) -> tuple[bytes, bytes]:
            return answer or await super().head(1, size)

    assert await read([Babbler(history), *history.replicas()[1:]]) == ALL


async def test_the_reader_does_not_wait_for_a_silent_replica(history):
    class Silent(Replica):
        async def note(self) -> bytes:
            return await asyncio.Future()

    assert await read([silent := Silent(history), *history.replicas()[1:]]) == ALL
    assert not silent.asked


async def test_the_reader_stops_using_a_slow_replica(history, monkeypatch):
    clock = [0.0]
    monkeypatch.setattr(_journal, "time", SimpleNamespace(monotonic=lambda: clock[0]))

    class Slow(Replica):
        async def head(self, seq: int, size: int) -> tuple[bytes, bytes]:
            clock[0] += 9
            return await super().head(seq, size)

    assert await read([slow := Slow(history), *history.replicas()[1:]]) == ALL
    assert slow.asked == 1


async def test_a_single_replica_cannot_determine_where_the_journal_ends(history):
    with pytest.raises(NoQuorum, match="too few replicas reported"):
        await read([Down(history), Down(history), Down(history), Replica(history, last=32)])


class Refusing(Down):
    async def note(self) -> bytes:
        raise AccessDenied("no right")


async def test_access_is_denied_only_if_f_plus_one_replicas_deny_it(history):
    assert await read([Refusing(history), *history.replicas()[1:]]) == ALL
    with pytest.raises(NotAuthorised, match="replicas 0, 1: no right"):
        await read([Refusing(history), Refusing(history), *history.replicas()[2:]])


async def test_the_reader_continues_across_a_membership_change(history):
    changed = History(history.world, 256, epochs=with_west_replaced(history.world))
    assert await read(changed.replicas(signers=(2, 3))) == ALL


async def test_conflicting_signed_roots_for_the_same_journal_size_fail_verification(history, other):
    with pytest.raises(VerificationFailed, match="two histories of the first 256"):
        await read([Replica(other), *history.replicas()[1:]])


async def test_a_following_reader_detects_rewritten_history(history, other):
    replicas = history.replicas(last=64)
    async with aclosing(batches(replicas, follow=True)) as following:
        assert [(await anext(following)).entry.seq for _ in range(64)] == ALL[:64]
        for replica in replicas:
            Replica.__init__(replica, other)
        with pytest.raises(VerificationFailed, match="two histories of the first 64"):
            await anext(following)
