"""A real replica's memory does not grow with the batches that faulty primaries give it."""

import asyncio
from pathlib import Path

import pytest

from bft.protocol.parameters import Parameters
from tests.campaigns.attacks.memory import Siege, play

pytestmark = pytest.mark.e2e
BATCHES = 30  # in each of three views: nine times the budget


@pytest.mark.slow
def test_batches_over_the_memory_budget_are_executed_from_the_wal_across_crashes(tmp_path: Path) -> None:
    peaks: dict[str, int] = {}
    asyncio.run(play(Siege(tmp_path / "c", "largest"), BATCHES, peaks.__setitem__))
    assert max(peaks.values()) < peaks["idle"] + 4 * Parameters(n=4).batch_memory_bytes_max
