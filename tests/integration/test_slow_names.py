"""A name for which the name server never answers delays nothing else."""

import asyncio
import socket
import subprocess
import sys
import threading
from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import structs

import bft
from bft.client.admin import StateReader
from bft.client.identity import load_identity
from bft.common.config import Address, ClusterConfig
from bft.common.net import resolver
from bft.ops.status.observation import fetch_json
from bft.storage.backup import open_certificate
from tests.helpers.nodes.cluster import make_cluster, running_cluster

SLOW = Address("slow.invalid", 1)


class NameServer:
    """Resolves every name to this machine, but delays names that begin with "slow" until `answers` is set."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.answers = threading.Event()
        self._real = socket.getaddrinfo

    def getaddrinfo(self, host, port, *more, **named):
        self.asked.append(host)
        if host.startswith("slow"):
            self.answers.wait()
        found = self._real("127.0.0.1", port, *more, **named)
        return [*self._real("127.0.0.2", port, *more, **named), *found] if host == "two.invalid" else found


@pytest.fixture
def names(monkeypatch):
    server = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server.getaddrinfo)
    yield server
    server.answers.set()
    resolver._lookups.clear()


def named(cluster: ClusterConfig, *hosts: str) -> ClusterConfig:
    """Return the cluster as seen by a client that reaches the replicas by these names."""
    entries = zip(cluster.replicas, hosts, strict=True)
    return replace(
        cluster, replicas=tuple(structs.replace(e, client=Address(host, e.client.port)) for e, host in entries)
    )


async def test_slow_dns_lookups_do_not_delay_other_lookups(names):
    slow = [asyncio.ensure_future(resolver.resolve(Address(f"slow{number}.invalid", 1))) for number in range(64)]
    await asyncio.sleep(0)
    assert await resolver.resolve(Address("quick.invalid", 1)) == ["127.0.0.1"]
    assert not any(lookup.done() for lookup in slow)
    names.answers.set()
    await asyncio.gather(*slow)


async def test_connection_attempts_share_a_lookup_and_use_a_late_answer_once(names, monkeypatch):
    monkeypatch.setattr(resolver, "TIMEOUT_S", 0.01)
    for _ in range(3):
        with pytest.raises(OSError, match="lookup of slow"):
            await resolver.resolve(SLOW)
    names.answers.set()
    assert resolver.resolve_blocking(SLOW) == ["127.0.0.1"]
    assert names.asked == [SLOW.host]
    resolver.resolve_blocking(SLOW)
    assert names.asked == [SLOW.host] * 2


def test_a_request_to_an_admin_port_ends_if_no_name_server_answers(names, monkeypatch):
    monkeypatch.setattr(resolver, "TIMEOUT_S", 0.01)
    with pytest.raises(OSError, match="lookup of slow"):
        fetch_json(SLOW, "/status")


async def test_a_slow_lookup_does_not_use_up_the_time_of_the_replica(names):
    asyncio.get_running_loop().call_later(0.05, names.answers.set)
    async with resolver.timeout_after_lookup(SLOW, 0.01):
        assert names.answers.is_set()
    assert await resolver.resolve(SLOW) == ["127.0.0.1"]
    assert names.asked == [SLOW.host]


def test_no_command_counts_a_lookup_against_a_replica():
    """Each of these timeouts would be around a dial."""
    sources = [*Path(bft.__file__).parent.glob("ops/**/*.py")]
    assert [source.name for source in sources if "asyncio.timeout(" in source.read_text()] == []


async def test_clients_and_backups_use_the_other_replicas_while_a_lookup_hangs(tmp_path, names, monkeypatch):
    monkeypatch.setattr(resolver, "TIMEOUT_S", 3600)
    monkeypatch.setattr("bft.client._direct.stragglers.STRAGGLERS_S", 0.01)
    cluster = named(make_cluster(tmp_path, checkpoint_interval=2), "two.invalid", "b.invalid", "c.invalid", SLOW.host)
    identity = load_identity(tmp_path / "clients" / "admin")
    async with running_cluster(tmp_path), bft.Client(cluster, identity) as client:
        for _ in range(3):
            await client.put(b"key", b"")
        await StateReader(cluster, identity, open_certificate, lambda *_: None).read(at_least=2)
        errors = [replica.last_error for replica in client.status().replicas]
        assert errors[:3] == ["", "", ""]
        assert "lookup of slow.invalid" in errors[3]


def test_a_process_exits_with_the_true_reason_while_lookups_hang(tmp_path):
    cluster = named(make_cluster(tmp_path), *["slow.invalid"] * 4)
    (tmp_path / "cluster.toml").write_text(cluster.dump())
    program = (
        "import socket, threading; socket.getaddrinfo = lambda *_, **__: threading.Event().wait()\n"
        "from bft.cli.main import main; main()"
    )
    words = ["kv", "get", "key", "--timeout", "0.2", "--as", "test", "--cluster", str(tmp_path)]
    done = subprocess.run(
        [sys.executable, "-c", program, *words], capture_output=True, text=True, timeout=60, check=False
    )
    assert "lookup of slow.invalid" in done.stderr
