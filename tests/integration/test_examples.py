"""The worked examples on real clusters: TLS, signatures, fsync, receipts."""

import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

import counter
import pytest
import three_phase_commit
import two_phase_commit as tpc

import bft
from bft.common.config import ClusterConfig
from tests.helpers.nodes.cluster import make_cluster, running_cluster

pytestmark = pytest.mark.e2e


@dataclass
class TwoBanks:
    """Two independent clusters, each with an account that holds 100."""

    home: bft.Client
    away: bft.Client
    config: ClusterConfig

    async def balances(self) -> tuple[int, int]:
        return int((await self.home.call(b"balance a")).value), int((await self.away.call(b"balance b")).value)

    async def refused(self, client: bft.Client, operation: bytes) -> str:
        with pytest.raises(bft.ApplicationError) as caught:
            await client.call(operation)
        return caught.value.code


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[TwoBanks]:
    async with AsyncExitStack() as stack:
        clients = []
        configs = []
        for name, n in (("home", 4), ("away", 1)):  # only the home cluster gives receipts
            directory = tmp_path / name
            directory.mkdir()
            configs.append(make_cluster(directory, n, name=name, service="two_phase_commit:Ledger", durability="os"))
            await stack.enter_async_context(running_cluster(directory, n))
            clients.append(await stack.enter_async_context(bft.connect(directory, identity="test")))
        world = TwoBanks(clients[0], clients[1], configs[0])
        for client, account in zip(clients, (b"a", b"b"), strict=True):
            await tpc.found(client, world.config)
            await client.call(b"open %s 100" % account)
        yield world


PAY = tpc.Transfer(tx=b"t1", giver=b"a", taker=b"b", amount=30)


async def test_a_transfer_between_clusters_happens_on_both_sides(world: TwoBanks) -> None:
    assert await tpc.transfer(world.home, world.away, PAY) == tpc.COMMIT
    assert await world.balances() == (70, 130)


async def test_a_transfer_with_insufficient_funds_happens_on_neither_side(world: TwoBanks) -> None:
    too_much = tpc.Transfer(tx=b"t1", giver=b"a", taker=b"b", amount=101)
    assert await tpc.transfer(world.home, world.away, too_much) == tpc.ABORT
    assert await world.balances() == (100, 100)


async def test_a_coordinator_that_dies_before_deciding_blocks_nobody(world: TwoBanks) -> None:
    """Any client can release the reservation: nothing was decided, so that client's "abort" is the decision."""
    with pytest.raises(tpc.Crashed):
        await tpc.transfer(world.home, world.away, PAY, crash_after="prepare")
    assert await world.balances() == (70, 100)
    assert await tpc.resolve(world.home, world.away, PAY.tx) == tpc.ABORT
    assert await world.balances() == (100, 100)


async def test_the_decision_of_a_dead_coordinator_cannot_be_overturned(world: TwoBanks) -> None:
    with pytest.raises(tpc.Crashed):
        await tpc.transfer(world.home, world.away, PAY, crash_after="decide")
    assert await tpc.resolve(world.home, world.away, PAY.tx) == tpc.COMMIT
    assert await tpc.resolve(world.home, world.away, PAY.tx) == tpc.COMMIT
    assert await world.balances() == (70, 130)


async def test_a_slow_coordinator_adopts_the_decision_made_by_others(world: TwoBanks) -> None:
    with pytest.raises(tpc.Crashed):
        await tpc.transfer(world.home, world.away, PAY, crash_after="prepare")
    await tpc.resolve(world.home, world.away, PAY.tx)
    assert await tpc.transfer(world.home, world.away, PAY) == tpc.ABORT
    assert await world.balances() == (100, 100)


async def test_committing_requires_a_receipt_from_the_home_cluster(world: TwoBanks) -> None:
    """A bare claim, another transaction's receipt and the away cluster's own "decision" are all rejected."""
    with pytest.raises(tpc.Crashed):
        await tpc.transfer(world.home, world.away, PAY, crash_after="prepare")
    other = (await world.home.with_receipt.call(b"decide t2 commit")).receipt.encode()
    usurped = (await world.away.with_receipt.call(b"decide t1 commit")).receipt.encode()
    changed = bytearray((await world.home.with_receipt.call(b"decide t1 abort")).receipt.encode())
    changed[len(changed) // 2] ^= 1
    for forged in (b"commit", other, usurped, bytes(changed)):
        assert await world.refused(world.away, b"finish t1 " + forged) == "no_proof"
    assert await world.balances() == (70, 100)


async def test_the_two_phase_commit_example_ends_as_documented(world: TwoBanks, tmp_path: Path, capsys) -> None:
    """Runs `python docs/examples/two_phase_commit.py HOME AWAY`, and again on the same clusters."""
    for _ in range(2):
        await tpc.main(str(tmp_path / "home"), str(tmp_path / "away"), identity="test")
        told = re.findall(r"^  (.*?) +Anna +(\d+), Bert +(\d+)$", capsys.readouterr().out, re.MULTILINE)
        balances = [(int(anna), int(bert)) for _, anna, bert in told]
        assert balances == [(100, 100), (70, 130), (40, 130), (70, 130), (40, 130), (40, 160), (10, 160)]
        assert [line.rpartition(": ")[2] for line, *_ in told[3:6:2]] == [
            "abort, because nothing was decided",
            "commit, as was decided",
        ]


async def test_classic_two_phase_commit_blocks_when_its_coordinator_dies(world: TwoBanks) -> None:
    """The promise is never released, because only the coordinator may decide, and it is gone."""
    coordinator = tpc.Blocking()
    await world.home.call(b"prepare t1 a -30")
    await world.away.call(b"prepare t1 b 30")
    coordinator.alive = False
    with pytest.raises(tpc.Crashed):
        coordinator.decide(PAY.tx, tpc.ABORT)
    assert await world.balances() == (70, 100)


async def test_a_partition_splits_three_phase_commit_but_not_the_cluster(
    world: TwoBanks, tmp_path: Path, capsys
) -> None:
    await three_phase_commit.main(str(tmp_path / "home"), identity="test")
    told = capsys.readouterr().out
    assert "17 ways to crash: 0 participants that live have to wait" in told
    assert "18 partitions: 4 times one commits what another one aborts" in told
    assert told.endswith("The cluster decides, 12 partitions: 0 times.\n")


async def test_the_readme_counter_works_on_a_real_cluster(tmp_path: Path) -> None:
    make_cluster(tmp_path, service="counter:Counter", durability="os")
    async with running_cluster(tmp_path), bft.connect(tmp_path, identity="test") as client:
        assert await counter.count_visit(client) == 1
        assert await client.service(counter.Counter).add("visits", 41) == 42
        with pytest.raises(bft.ApplicationError):
            await client.call(b"two")
