"""Two clients share a session on real replicas, as they do after a virtual machine has been cloned."""

from copy import deepcopy

import pytest

import bft
from tests.helpers.nodes.cluster import make_cluster, running_cluster
from tests.integration.sdk_clients import client_of


@pytest.fixture
async def clients(tmp_path):
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), client_of(tmp_path) as original, client_of(tmp_path) as clone:
        clone._connection.dispatcher._window = deepcopy(original._connection.dispatcher._window)
        yield original, clone


@pytest.mark.parametrize("calls_ahead", [1, 2, 5])
async def test_a_clone_is_told_maybe_and_continues_in_a_new_session(clients, calls_ahead):
    original, clone = clients
    for _ in range(calls_ahead):
        await original.put("original", "")
    with pytest.raises(bft.SessionLost, match="another process"):
        await clone.put("clone", "")
    assert await clone.cas("clone", None, "")
    assert clone.status().session != original.status().session


async def test_a_clones_identical_request_is_not_mistaken_for_a_rollback(clients):
    original, clone = clients
    first = await original.put("key", "")
    await clone.get("key")
    with pytest.raises(bft.SessionLost):
        await clone.put("key", "")
    assert await clone.put("key", "") == first + 1
