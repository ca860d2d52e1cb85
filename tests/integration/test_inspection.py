"""A remote administrator inspects the cluster through the client port, because the admin port is closed."""

import asyncio
import shutil
from dataclasses import replace

import pytest
from msgspec import structs

from bft.cli import main
from bft.client.admin import BadResponse, inspect
from bft.common.net.connection import TlsConnection
from bft.errors import ExitCode
from bft.ops.directory import ClusterDirectory
from bft.ops.status import observation
from tests.helpers.nodes.cluster import identity_of, make_cluster, running_cluster


async def test_an_administrator_can_read_the_status_over_the_client_port(tmp_path):
    cluster = make_cluster(tmp_path)
    async with running_cluster(tmp_path):
        elsewhere = tmp_path / "elsewhere"
        elsewhere.mkdir()
        for name in ("cluster.toml", "ca", "clients"):
            copy = shutil.copytree if (tmp_path / name).is_dir() else shutil.copy
            copy(tmp_path / name, elsewhere / name)
        for directory in (elsewhere, tmp_path):  # the second one still contains the replicas' files
            found = await asyncio.to_thread(observation.observe, ClusterDirectory.open(directory))
            assert [(o.id, o.trouble, o.status.last_executed) for o in found] == [(i, "", 0) for i in range(4)]
            assert [o.asked for o in found] == [entry.client for entry in cluster.replicas]


async def test_an_ordinary_client_cannot_read_the_status(tmp_path):
    cluster = make_cluster(tmp_path)
    async with running_cluster(tmp_path):
        client = identity_of(tmp_path, "test")
        with pytest.raises(BadResponse, match="requires an admin certificate"):
            await inspect(cluster, 0, client)


async def test_a_replica_answering_at_the_wrong_address_is_not_misidentified(tmp_path):
    cluster = make_cluster(tmp_path)
    who = identity_of(tmp_path, "admin")
    async with running_cluster(tmp_path):
        misled = structs.replace(cluster.replicas[0], client=cluster.replicas[1].client)
        with pytest.raises(BadResponse, match=f"replica/{cluster.replica_keys[1].hex()[:8]} answered, .*pinned"):
            await inspect(replace(cluster, replicas=(misled, *cluster.replicas[1:])), 0, who)


async def test_a_missing_admin_certificate_is_not_reported_as_a_cluster_outage(tmp_path, capsys):
    make_cluster(tmp_path)
    shutil.rmtree(tmp_path / "clients" / "admin")
    for replica in range(4):
        shutil.rmtree(tmp_path / f"replica-{replica}")
    for command in (["cluster", "status"], ["doctor"], ["evidence", "list"]):
        assert await asyncio.to_thread(main.run, [*command, str(tmp_path)]) == ExitCode.CONFIGURATION
        assert " NAME --admin` on the machine" in capsys.readouterr().err


async def test_one_dropped_handshake_is_not_reported_as_a_rejected_certificate(tmp_path, monkeypatch):
    """At the end of an epoch all replicas close the connections that are not open yet."""
    cluster, say, hung_up = make_cluster(tmp_path, n=1), TlsConnection._say, list[TlsConnection]()

    def hang_up_once(connection, messages):
        if connection.dialled is not None or hung_up:
            return say(connection, messages)
        hung_up.append(connection)
        return connection.close()

    monkeypatch.setattr(TlsConnection, "_say", hang_up_once)
    async with running_cluster(tmp_path, 1):
        assert (await inspect(cluster, 0, identity_of(tmp_path, "admin")))["id"] == 0
    assert hung_up
