"""The benchmark's session makes only the operations that the verdict counts."""

from bft_bench.systems.pbft import SdkSession
from tests.helpers.nodes.cluster import make_cluster, running_cluster
from tests.integration.sdk_clients import client_of


async def test_the_history_probe_never_uses_fast_reads(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), client_of(tmp_path) as client:
        session = SdkSession(client, ordered_reads=False)
        revisions = [await client.put(b"key", b"%d" % number) for number in range(3)]
        for is_lost in (False, True):
            if is_lost:
                await client.compact(revisions[-1])
            assert await session.has_lost_history(b"key") is is_lost
            assert (session.fast_reads, client.status().fast_read_fallbacks) == (0, 0)
