"""The attacks of `make attacks` that once stopped a correct client or deposed a correct primary."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from bft.consensus.effects import ViewChangeCause
from tests.campaigns.attacks.hostile import RELAYED_BYTES
from tests.campaigns.attacks.table import VICTIM
from tests.campaigns.attacks.target import Phase, Target
from tests.helpers.processes.cluster import wait_until

pytestmark = pytest.mark.e2e

KEY = f"{VICTIM}/key".encode()


@pytest.fixture
def target(tmp_path: Path, attack: str) -> Iterator[Target]:
    target = Target(tmp_path / "c", attack)
    with target.running("tests.campaigns.attacks.endless_trial"):
        yield target


@pytest.mark.parametrize("attack", ["delay"])
async def test_a_primary_that_orders_only_forged_requests_is_deposed(target: Target) -> None:
    async with target.victim() as victim:
        await victim.put(KEY, b"before")
        async with target.neighbours(Phase(), hostile=True):
            await victim.put(KEY, b"attacked", timeout=30)
        await asyncio.to_thread(wait_until, lambda: victim.status().view > 0)  # early replies carry no view
    complaints = [target.status(backup)["complaints"] for backup in (1, 2, 3)]
    assert sum(ViewChangeCause.SLOW_PRIMARY.label in each for each in complaints) >= 2


@pytest.mark.parametrize("attack", ["relays"])
async def test_large_forged_requests_relayed_by_a_backup_are_not_ordered(target: Target) -> None:
    async with target.victim() as victim:
        await victim.put(KEY, b"before")
        before = target.status(0)
        async with target.neighbours(Phase(), hostile=True):
            relayed = before["received_frames"]["REQUEST"] + 5
            await asyncio.to_thread(wait_until, lambda: target.status(0)["received_frames"]["REQUEST"] >= relayed)
            await victim.put(KEY, b"attacked")
            after = target.status(0)
    assert after["wal"]["bytes"] - before["wal"]["bytes"] < RELAYED_BYTES
    assert target.view_changes() == {}


async def write_under_attack(target: Target) -> None:
    """Write for three request timeouts, in which a backup's timer would expire, and once more afterwards."""
    async with target.victim() as victim:
        await victim.put(KEY, b"before")
        await target.measure(victim, int(target.bound_s), hostile=True)
        await victim.put(KEY, b"afterwards")


@pytest.mark.parametrize("attack", ["administrator"])
@pytest.mark.slow
async def test_an_upgrade_proposal_from_an_evicted_session_causes_no_view_change(target: Target) -> None:
    await write_under_attack(target)
    assert target.view_changes() == {}


@pytest.mark.parametrize("attack", ["forwards", pytest.param("below-and-member", marks=pytest.mark.slow)])
async def test_transport_attacks_neither_block_clients_nor_exhaust_memory(target: Target) -> None:
    async with target.victim() as victim:
        await victim.put(KEY, b"before")
        phase = await target.measure(victim, int(target.bound_s), hostile=True)
    assert sum(phase.calls) > 0
    assert phase.peak_bytes < target.memory_bytes
    assert target.view_changes() == {}


@pytest.mark.parametrize("attack", ["refused"])
async def test_filling_a_backlog_only_at_the_primary_causes_no_view_change(target: Target) -> None:
    await write_under_attack(target)
    assert target.view_changes() == {}
