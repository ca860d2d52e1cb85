"""The node records a clean shutdown."""

import pytest

import bft
from tests.helpers.nodes.cluster import make_cluster, running_cluster


@pytest.mark.parametrize(("is_orderly", "view"), [(True, 0), (False, 1)])
async def test_a_primary_keeps_its_view_only_after_a_clean_shutdown(tmp_path, is_orderly, view):
    make_cluster(tmp_path, n=1, durability="os")
    views = []
    for _ in range(2):
        async with running_cluster(tmp_path, 1) as (node,), bft.connect(tmp_path, identity="test") as client:
            await client.put(b"key", b"value")
            views.append(node.core.view)
            if not is_orderly:
                node.rounds.stop = lambda: None  # type: ignore[method-assign]
    assert views == [0, view]
