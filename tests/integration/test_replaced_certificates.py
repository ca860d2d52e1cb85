"""A running process reloads a certificate that was replaced on disk, and an invalid file does no harm."""

import asyncio
import logging
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec import structs

import bft
from bft.client.admin import Admin, connected
from bft.client.identity import load_identity
from bft.common.codec import Inspect
from bft.ops.directory import ClusterDirectory
from bft.ops.founding.certificates import CertificateRegistry
from bft.ops.status.observation import Observer
from bft.replica.inheritance import Inheritance
from bft.replica.node import Node
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Certificate
from bft_crypto.keys import PrivateKey
from tests.helpers.nodes.cluster import close_clients, make_cluster, replica_config, running, running_cluster
from tests.helpers.nodes.fake_replicas import until

POLL_S = 0.01


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch):
    monkeypatch.setattr("bft.client._cluster_connection.POLL_S", POLL_S)


def certificate_in(path: Path) -> Certificate:
    return Certificate.from_pem(path.read_bytes())


def reissue(directory: Path, *, name: str = "test", new_key: bool = False, ca: Path | None = None) -> int:
    """Overwrite the files of `clients/test`; returns the serial number."""
    home = directory / "clients" / "test"
    key = PrivateKey.generate() if new_key else PrivateKey.load(home / "client.key")
    (home / "client.crt").write_bytes(CertificateAuthority.load(ca or directory / "ca").issue_client(name, key.public))
    (home / "client.key").write_bytes(key.to_pem())
    return certificate_in(home / "client.crt").serial


def foreign_ca(directory: Path) -> Path:
    CertificateAuthority.create(directory / "foreign", "owner")
    return directory / "foreign"


async def revoke(directory: Path, serial: int) -> None:
    async with bft.connect(directory, identity="admin") as client:
        await Admin(client).revoke(CertificateRegistry(directory).revoke([serial]).der)


def has_session(node: Node, client: bft.Client, serial: int) -> bool:
    session = node.executor.sessions._by_id.get(client.status().session or 0)
    return session is not None and session.certified.serial == serial


@asynccontextmanager
async def busy_client(directory: Path) -> AsyncIterator[bft.Client]:
    """A client that writes all the time.  No write may fail or execute twice."""
    revisions: list[int] = []
    is_over = False

    async def write() -> None:
        while not is_over:
            revisions.append(await client.put(b"key", b""))

    async with bft.connect(directory, identity="test") as client, asyncio.TaskGroup() as writers:
        for _ in range(3):
            writers.create_task(write())
            await asyncio.sleep(0)  # so that each writer has a request of its own
        yield client
        so_far = len(revisions)
        await until(lambda: len(revisions) > so_far + 6)
        is_over = True
    assert sorted(revisions) == list(range(min(revisions), min(revisions) + len(revisions)))


@pytest.mark.parametrize("new_key", [False, True])
async def test_a_busy_client_reloads_its_certificate_and_survives_revoking_the_old_one(tmp_path, new_key):
    make_cluster(tmp_path, 1)
    old = certificate_in(tmp_path / "clients" / "test" / "client.crt").serial
    async with running_cluster(tmp_path, 1) as nodes, busy_client(tmp_path) as client:
        new = reissue(tmp_path, new_key=new_key)
        await until(lambda: has_session(nodes[0], client, new))
        await revoke(tmp_path, old)


WRONG = {
    "half written": lambda at: (file := at / "clients/test/client.crt").write_bytes(file.read_bytes()[:200]),
    "only the key": lambda at: (at / "clients/test/client.key").write_bytes(PrivateKey.generate().to_pem()),
    "gone": lambda at: shutil.rmtree(at / "clients/test"),
    "another name": lambda at: reissue(at, name="other", new_key=True),
    "another cluster": lambda at: reissue(at, new_key=True, ca=foreign_ca(at)),
}


@pytest.mark.parametrize("wrong", WRONG)
async def test_an_invalid_certificate_file_is_reported_once_and_breaks_no_connection(tmp_path, caplog, wrong):
    make_cluster(tmp_path, 1)
    async with running_cluster(tmp_path, 1) as (node,), busy_client(tmp_path) as client:
        session = client.status().session
        WRONG[wrong](tmp_path)
        await until(lambda: any(record.name == "bft.client" for record in caplog.records))
        await asyncio.sleep(5 * POLL_S)
        close_clients(node)
        await client.get(b"key", ordered=True)
        assert client.status().session == session
    assert [record.levelno for record in caplog.records if record.name == "bft.client"] == [logging.WARNING]


async def test_a_client_falls_back_when_its_new_certificate_is_revoked(tmp_path, caplog):
    make_cluster(tmp_path, 1)
    file = tmp_path / "clients" / "test" / "client.crt"
    good, serial = file.read_bytes(), reissue(tmp_path)
    revoked = file.read_bytes()
    file.write_bytes(good)
    async with running_cluster(tmp_path, 1):
        await revoke(tmp_path, serial)
        async with busy_client(tmp_path):
            file.write_bytes(revoked)
            await until(lambda: any("could not use" in line and "has been revoked" in line for line in caplog.messages))


async def test_a_revoked_client_works_again_with_a_new_certificate(tmp_path):
    make_cluster(tmp_path, 1)
    async with running_cluster(tmp_path, 1) as (node,), bft.connect(tmp_path, identity="test") as client:
        await revoke(tmp_path, certificate_in(tmp_path / "clients" / "test" / "client.crt").serial)
        with pytest.raises(bft.NotAuthorised, match="revoked"):
            await client.put(b"key", b"")
        new = reissue(tmp_path, new_key=True)
        await until(lambda: has_session(node, client, new))
        await client.put(b"key", b"")


def let_expire(monkeypatch, file: Path) -> None:
    """Move the SDK's clock, the only one that can be moved, to just after the certificate expires."""
    now_ns = certificate_in(file).not_after + 1
    monkeypatch.setattr("bft.client.identity.time", SimpleNamespace(time_ns=lambda: now_ns))


async def test_calls_and_watches_report_an_expired_certificate_until_it_is_renewed(tmp_path, monkeypatch):
    make_cluster(tmp_path, 1)
    home = tmp_path / "clients" / "test"
    async with running_cluster(tmp_path, 1):
        client = await bft.connect(tmp_path, identity="test").__aenter__()
        let_expire(monkeypatch, home / "client.crt")
        await asyncio.sleep(5 * POLL_S)
        revision = await client.put(b"open connections", b"go on")
    try:
        for call in (lambda: anext(client.watch(since=revision + 1)), lambda: client.put(b"key", b"")):
            with pytest.raises(bft.NotAuthorised, match=r"expired at .* `bft ca renew"):
                await call()
        key = PrivateKey.load(home / "client.key").public
        (home / "client.crt").write_bytes(
            CertificateAuthority.load(tmp_path / "ca").issue_client("test", key, days=900)
        )
        async with running_cluster(tmp_path, 1) as (node,):
            await until(lambda: has_session(node, client, certificate_in(home / "client.crt").serial))
            await client.put(b"key", b"")
    finally:
        await client.close()


async def test_a_dashboard_survives_a_half_written_certificate_and_reports_an_expired_one(tmp_path, monkeypatch):
    make_cluster(tmp_path, 1)
    elsewhere = tmp_path / "elsewhere"
    shutil.copytree(tmp_path / "clients", elsewhere / "clients")
    shutil.copy(tmp_path / "cluster.toml", elsewhere)
    observer = Observer(ClusterDirectory.open(elsewhere))

    async def trouble() -> str:
        return (await asyncio.to_thread(observer.observe))[0].trouble

    async with running_cluster(tmp_path, 1):
        assert await trouble() == ""
        (elsewhere / "clients" / "admin" / "client.crt").write_bytes(b"-----BEGIN")
        assert await trouble() == ""
        let_expire(monkeypatch, tmp_path / "clients" / "admin" / "client.crt")
        assert "expired at" in await trouble()


async def test_a_replica_presents_its_renewed_certificate_and_ignores_an_invalid_file(tmp_path):
    cluster = make_cluster(tmp_path, 1)
    config = replica_config(tmp_path, 0)
    key, authority = PrivateKey.load(config.key).public, CertificateAuthority.load(tmp_path / "ca")

    async def shown() -> int:
        async with connected(cluster, 0, load_identity(tmp_path / "clients" / "admin")) as admin:
            await admin.ask(Inspect(0))
            return admin.connection.remote.serial

    async with running(config):
        config.certificate.write_bytes(new := authority.issue_replica(key))
        assert await shown() == Certificate.from_pem(new).serial
        for wrong in (new[:200], CertificateAuthority.load(foreign_ca(tmp_path)).issue_replica(key)):
            config.certificate.write_bytes(wrong)
            assert await shown() == Certificate.from_pem(new).serial
        other = PrivateKey.generate()
        config.certificate.write_bytes(authority.issue_replica(other.public))
        config.key.write_bytes(other.to_pem())
        assert await shown() == Certificate.from_pem(new).serial


async def test_a_half_written_certificate_does_not_block_switching_to_a_new_ca(tmp_path):
    cluster = make_cluster(tmp_path, 1)
    config = replica_config(tmp_path, 0)
    inherited = Inheritance.of(config)
    config.certificate.write_bytes(b"-----BEGIN")
    reissue(tmp_path, ca=foreign_ca(tmp_path))
    (owner,) = cluster.members
    authorities = (*owner.authorities, CertificateAuthority.load(tmp_path / "foreign").public)
    later = replace(cluster, members=(structs.replace(owner, authorities=authorities),))
    async with (
        running(replace(config, cluster=later), inherited=inherited),
        bft.Client(later, load_identity(tmp_path / "clients" / "test")) as client,
    ):
        await client.put(b"key", b"")
