"""Each way of asking a nondeterministic service reports the disagreement instead of timing out."""

import pytest

import bft
from tests.helpers.nodes.cluster import make_cluster, running_cluster
from tests.integration.sdk_clients import client_of


async def test_queries_writes_and_subscriptions_point_to_the_doctor(tmp_path):
    make_cluster(tmp_path, durability="memory", service="lent:Dice")
    async with running_cluster(tmp_path), client_of(tmp_path) as client:
        for asking in (
            client.query(b""),
            client.query(b"", ordered=True),
            client.call(b""),
            anext(client.subscribe(offset=1)),
        ):
            with pytest.raises(bft.ReplicasDisagree, match="bft doctor"):
                await asking
