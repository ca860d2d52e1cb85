"""Real replicas keep one journal through kills, damage and a lost disk."""

import shutil

import pytest

from bft.client import connect
from bft.common.codec import Limits
from bft.common.proofs.epochs import load_epochs
from bft.common.proofs.journal import read_batch, verify_checkpoint
from bft.journal.segments import Segments
from bft.protocol.messages import Outcome
from bft.storage.journal import CHECKPOINT, JournalDirectory
from bft_crypto import merkle
from tests.helpers.processes.cluster import ProcessCluster, kill, make, set_protocol, stop, wait_until

pytestmark = pytest.mark.e2e

INTERVAL = 8


@pytest.fixture
def cluster(tmp_path):
    cluster = make(tmp_path / "cluster")
    set_protocol(cluster, checkpoint_interval=INTERVAL, window=2 * INTERVAL, journal_interval_ms=1000)
    cluster.up()
    yield cluster
    stop(cluster)


async def write(cluster: ProcessCluster, values: range) -> None:
    async with connect(cluster.directory) as client:
        for value in values:
            await client.put(b"key", b"value %d." % value)


def segments(cluster: ProcessCluster, replica: int) -> dict[int, bytes]:
    found = JournalDirectory(cluster.replica(replica) / "data")
    return {first: found.read(first, 0, size) for first, size in found.sizes.items()}


def wait_for_one_journal(cluster: ProcessCluster, last: int) -> None:
    """Wait until all replicas have the same segments, without a gap and containing this value."""

    def is_whole() -> bool:
        try:
            first, *others = [segments(cluster, replica) for replica in range(4)]
        except FileNotFoundError:
            return False
        has_all = list(first) == list(range(1, INTERVAL * len(first), INTERVAL))
        return has_all and others == [first] * 3 and b"value %d." % last in b"".join(first.values())

    wait_until(is_whole)


def proven_values(cluster: ProcessCluster, last: int) -> list[int]:
    """Return the written values that a signed checkpoint in replica 3's directory proves."""
    epochs, found = load_epochs(cluster.directory), JournalDirectory(cluster.replica(3) / "data")
    note = found.path / CHECKPOINT
    wait_until(lambda: note.exists() and verify_checkpoint(note.read_bytes(), epochs).size > found.firsts[-1])
    checkpoint = verify_checkpoint(note.read_bytes(), epochs)
    kept, operations = Segments(JournalDirectory(found.path.parent), INTERVAL), []
    for seq in range(1, checkpoint.size + 1):
        entry, record = kept.record(seq)
        proof = kept.inclusion_proof(seq, checkpoint.size)
        assert merkle.verify_inclusion(checkpoint.root, entry.encode(), seq - 1, checkpoint.size, proof)
        read = read_batch(entry, record, Limits.of(epochs.current.parameters))
        assert (read.batch.digest, merkle.root(read.outcome_leaves)) == (entry.batch, entry.outcomes)
        pairs = zip(read.batch.requests, read.outcomes, strict=True)
        operations += [request.message.operations[0] for request, outcome in pairs if isinstance(outcome, Outcome)]
    return [value for operation in operations for value in range(last + 1) if b"value %d." % value in operation]


async def test_every_acknowledged_write_is_in_the_journal_after_all_replicas_were_killed(cluster):
    await write(cluster, range(20))
    for replica in range(4):
        kill(cluster, replica)
    cluster.up()
    await write(cluster, range(20, 23))
    wait_for_one_journal(cluster, 22)
    assert proven_values(cluster, 22) == list(range(23))


@pytest.mark.slow
async def test_replicas_fetch_a_lost_journal_and_a_damaged_segment(cluster):
    await write(cluster, range(40))
    wait_for_one_journal(cluster, 39)
    kill(cluster, 3)
    shutil.rmtree(cluster.replica(3) / "data")
    with (cluster.replica(1) / "data/journal/0000000000000009").open("r+b") as segment:
        segment.write(b"rot")
    cluster.up()
    wait_for_one_journal(cluster, 39)
    assert proven_values(cluster, 39) == list(range(40))
