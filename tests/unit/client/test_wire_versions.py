"""A client knows the wire version of its connection to each replica."""

import asyncio
from unittest.mock import Mock

import pytest

from bft.client._direct.admin_connection import BadResponse, connected
from bft.client._replica_connection import ReplicaConnection
from bft.common.net.connection import ConnectionSettings
from tests.helpers.nodes.cluster import identity_of, make_cluster
from tests.helpers.nodes.fake_replicas import until
from tests.unit.common.codec.later_forms import ExamineTenant, add_later_forms
from tests.unit.common.net.ends import NEW, RELEASE_0_6, End


@pytest.mark.parametrize(("known", "agreed"), [(NEW, 15), (RELEASE_0_6, 14)])
async def test_the_sdk_knows_the_version_once_it_is_connected(tmp_path, monkeypatch, known, agreed):
    add_later_forms(monkeypatch)
    make_cluster(tmp_path)
    replica = End(tmp_path, 0, known)
    cluster = replica.config.cluster
    identity = identity_of(tmp_path, "test")
    settings = ConnectionSettings(cluster, identity.subject, replica.limits, replica.limits.sdk)
    connection = ReplicaConnection(cluster, 0, lambda: [identity.context], settings, Mock())
    before = connection.wire_version
    async with replica.listening(cluster.replicas[0].client):
        dialling = asyncio.ensure_future(connection.run())
        await until(lambda: connection.is_up)
        after = connection.wire_version
        dialling.cancel()
        await asyncio.wait([dialling])
    assert (before, after) == (None, agreed)


async def test_an_admin_request_to_an_outdated_replica_suggests_upgrading_it(tmp_path, monkeypatch):
    add_later_forms(monkeypatch)
    make_cluster(tmp_path)
    old = End(tmp_path, 0, RELEASE_0_6)
    cluster = old.config.cluster
    identity = identity_of(tmp_path, "admin")
    async with old.listening(cluster.replicas[0].client), connected(cluster, 0, identity) as admin:
        with pytest.raises(BadResponse, match="upgrade the replica"):
            await admin.ask(ExamineTenant(1, 0, b"", "north"))
