"""Deliberately faulty replicas: clients keep working, no acknowledged write is lost, and nobody else is accused."""

import asyncio
import json

import pytest

from bft.client import connect
from bft.errors import ExitCode
from bft.ops.machines import launcher
from tests.helpers.processes.cluster import ProcessCluster, load, read_back

pytestmark = pytest.mark.e2e

# the replica and behaviour, and whether evidence must have been found
QUICK = [
    ("0=equivocate_split + lying_replies", True),
    ("3=garbage_signatures + flood(times=1)", False),
    ("0=after(1s, malformed_requests)", False),
]
LONG = [
    ("0=equivocate_each@signal", False),
    ("0=after(1s, jump_to_high)", None),
    ("0=after(1s, censor)", False),
    ("0=after(1s, oversized_batch)", False),
    ("0=after(1s, unsigned_requests)", False),
    ("0=after(1s, clock_ahead)", False),
    ("0=after(1s, below_watermarks)", None),
    ("0=slow_primary(percent=20)", False),
    ("0=until(3s, strategy(padding=250))", False),
    ("0=until(3s, replayed_requests + duplicate_requests)", False),
    ("0=then(silent_to_f, 1s, silent)", False),
    ("2=equivocate_votes + equivocate_checkpoints", None),
    ("2=huge_certificates + view_max", None),
    ("2=view_change_spam(jump=1000)", None),
    ("2=forged_certificates + overcounted_transfer", None),
    ("1=split_replies + stale_reads", False),
    ("1=with_probability(0.5, only_to(2|3, early_commits + replay))", False),
]


async def _writes_go_on(cluster: ProcessCluster) -> None:
    async with connect(cluster.directory, timeout=60.0) as client:
        async with load(client) as seen:
            await seen.grows(by=200)
        held = await read_back(client)
    assert seen.done.items() <= held.items()


@pytest.mark.parametrize(
    ("behaviour", "convicted"), [*QUICK, *(pytest.param(*case, marks=pytest.mark.slow) for case in LONG)]
)
def test_one_faulty_process_neither_blocks_clients_nor_frames_a_correct_replica(
    cluster: ProcessCluster, behaviour: str, convicted: bool | None, lies
) -> None:
    culprit = int(behaviour[0])
    cluster.up("--behaviour", behaviour)
    asyncio.run(_writes_go_on(cluster))
    log = launcher.tail(cluster.replica(culprit) / launcher.LOG_FILE, 10_000)
    assert any("BYZANTINE on purpose" in line for line in log)
    listed = json.loads(cluster.bft("evidence", "list", cluster.directory, "--json"))
    accused = {entry["accused"] for entry in listed}
    assert accused <= {culprit}
    assert all(lie.endswith(f"replica {culprit}") for lie in lies())
    if convicted is not None:
        assert bool(accused) is convicted


def test_an_invalid_behaviour_causes_a_one_line_error_with_advice(cluster: ProcessCluster) -> None:
    said = cluster.bft("cluster", "up", cluster.directory, "--behaviour", "0=after(2s)", code=ExitCode.CONFIGURATION)
    assert "use after(TIME, BEHAVIOUR)" in said
