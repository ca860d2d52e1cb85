"""When the replicas reject an administrator, the commands report that instead of an outage."""

import asyncio
import shutil
from pathlib import Path

import pytest

from bft.client import NotAuthorised
from bft.errors import ConfigurationError
from bft.ops.founding.revocation import revoke_certificates
from bft.ops.restore.backup import take_backup
from bft.ops.status.health import cluster_status
from bft.ops.status.observation import open_present
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Certificate, Role
from tests.helpers.nodes.cluster import add_client, make_cluster, running_cluster, until_all_executed


def status_from_afar(directory: Path, identity: Path) -> bool:
    """Whether replicas answer, as seen from a machine without replicas."""
    afar = directory / "afar"
    afar.mkdir(exist_ok=True)
    shutil.copy(directory / "cluster.toml", afar)
    return bool(cluster_status(open_present(afar, str(identity)))["reachable"])


async def test_a_revoked_administrator_sees_the_reason_and_others_keep_their_access(tmp_path):
    make_cluster(tmp_path, durability="memory")
    add_client(tmp_path, "old", Role.ADMIN)
    old = tmp_path / "clients/old"
    serial = Certificate.from_pem((old / "client.crt").read_bytes()).serial
    async with running_cluster(tmp_path) as nodes:
        await asyncio.to_thread(revoke_certificates, tmp_path, [], [f"{serial:x}"])
        await until_all_executed(nodes)
        with pytest.raises(ConfigurationError, match="certificate revoked"):
            await asyncio.to_thread(status_from_afar, tmp_path, old)
        with pytest.raises(NotAuthorised, match="certificate has been revoked"):
            await asyncio.to_thread(take_backup, tmp_path, tmp_path / "backup", identity="old")
        assert await asyncio.to_thread(status_from_afar, tmp_path, tmp_path / "clients/admin")


async def test_the_error_identifies_an_unknown_ca_or_a_non_admin_certificate(tmp_path):
    make_cluster(tmp_path, durability="memory")
    CertificateAuthority.create(tmp_path / "stranger/ca", "owner")
    add_client(tmp_path / "stranger", "admin", Role.ADMIN)
    async with running_cluster(tmp_path):
        with pytest.raises(ConfigurationError, match="current member"):
            await asyncio.to_thread(status_from_afar, tmp_path, tmp_path / "stranger/clients/admin")
        with pytest.raises(ConfigurationError, match="a client certificate was used"):
            await asyncio.to_thread(status_from_afar, tmp_path, tmp_path / "clients/test")
