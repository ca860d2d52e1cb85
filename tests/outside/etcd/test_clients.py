"""Unchanged clients of etcd use `bft etcd`: Debian's etcdctl, and aetcd from PyPI."""

import asyncio
import json
import os
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from select import select
from subprocess import PIPE, Popen
from threading import Event

import grpc
import grpc.aio
import pytest

from bft.gateways.etcd.messages import PutRequest
from bft.sync import connect
from tests.helpers.processes.cluster import ProcessCluster, kill, primary_of, wait_until
from tests.helpers.processes.etcd_gateway import gateway

pytestmark = pytest.mark.e2e


@pytest.fixture(scope="module")
def address(shared: ProcessCluster) -> Iterator[str]:
    with gateway(shared) as address:
        yield address


@contextmanager
def etcdctl(address: str, *arguments: str) -> Iterator[Popen[str]]:
    """An etcdctl that runs until the block ends."""
    environment = os.environ | {"ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": address}
    with Popen(["etcdctl", *arguments], env=environment, stdin=PIPE, stdout=PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


def told(address: str, *arguments: str, given: str = "") -> str:
    """The output of etcdctl, which must succeed."""
    with etcdctl(address, "--command-timeout=60s", *arguments) as process:
        printed, _ = process.communicate(given)
    assert process.returncode == 0, arguments
    return printed


def line(process: Popen[str]) -> str:
    """The next line that an etcdctl prints; StopIteration if the process ended."""
    assert process.stdout is not None
    return next(process.stdout)


@pytest.mark.needs("etcdctl")
def test_etcdctl_writes_reads_and_deletes(address):
    for number in range(3):
        told(address, "put", f"rw/{number}", f"value {number}")
    assert told(address, "get", "rw/1") == "rw/1\nvalue 1\n"
    assert told(address, "get", "rw/", "--prefix", "--order=DESCEND", "--limit=2", "--print-value-only") == (
        "value 2\nvalue 1\n"
    )
    revision = json.loads(told(address, "get", "rw/1", "-w", "json"))["header"]["revision"]
    assert told(address, "del", "rw/", "--prefix") == "3\n"
    assert told(address, "get", "rw/", "--prefix", "--keys-only") == ""
    assert told(address, "get", "rw/0", "--rev", str(revision)) == "rw/0\nvalue 0\n"


@pytest.mark.needs("etcdctl")
def test_etcdctl_executes_a_transaction(address):
    told(address, "put", "txn", "old")
    assert told(address, "txn", given='value("txn") = "old"\n\nput txn new\n\nget txn\n\n') == "SUCCESS\n\nOK\n"
    assert told(address, "txn", given='value("txn") = "old"\n\nput txn new\n\nget txn\n\n') == "FAILURE\n\ntxn\nnew\n"


@pytest.mark.needs("etcdctl")
def test_etcdctl_grants_a_lease_and_revokes_it(address):
    lease = told(address, "lease", "grant", "600").split()[1]
    told(address, "put", "leased", "value", f"--lease={lease}")
    assert "attached keys([leased])" in told(address, "lease", "timetolive", lease, "--keys")
    assert "keepalived with TTL(600)" in told(address, "lease", "keep-alive", "--once", lease)
    told(address, "lease", "revoke", lease)
    assert told(address, "get", "leased") == ""


@pytest.mark.needs("etcdctl")
def test_etcdctl_waits_for_a_lock_and_for_an_election(address):
    with etcdctl(address, "lock", "mutex") as holder:
        assert line(holder).startswith("mutex/")
        with etcdctl(address, "lock", "mutex", "echo", "mine") as waiting:
            holder.terminate()
            assert waiting.communicate()[0] == "mine\n"
    with etcdctl(address, "elect", "office", "first") as leader:
        key = line(leader)
        with etcdctl(address, "elect", "--listen", "office") as listener:
            assert [line(listener), line(listener)] == [key, "first\n"]


@pytest.mark.needs("etcdctl")
def test_etcdctl_finds_a_healthy_server_and_compacts_it(address):
    assert address in told(address, "endpoint", "status")
    assert address in told(address, "member", "list")
    told(address, "endpoint", "health")
    revision = json.loads(told(address, "get", "any", "-w", "json"))["header"]["revision"]
    assert told(address, "compaction", str(revision)) == f"compacted revision {revision}\n"


@pytest.mark.essential
async def test_aetcd_writes_watches_and_locks(address):
    import aetcd  # only here, so that the other tests do not need the package

    async with aetcd.Client(port=int(address.rpartition(":")[2]), timeout=60) as client:
        lease = await client.lease(600)
        async with client.lock(b"mutex", ttl=600):
            watch = await client.watch_prefix(b"aetcd/")
            await client.put(b"aetcd/a", b"old")
            assert await client.replace(b"aetcd/a", b"old", b"new")
            await client.put(b"aetcd/b", b"leased", lease=lease)
            await lease.revoke()
            assert [pair.value for pair in await client.get_prefix(b"aetcd/")] == [b"new"]
            seen: list[bytes] = []
            async for event in watch:
                seen.append(event.kv.value)
                if event.kind == aetcd.EventKind.DELETE:
                    break
    assert seen == [b"old", b"new", b"leased", b""]


async def test_a_client_waits_while_systemd_starts_the_next_gateway(shared):
    with socket.create_server(("127.0.0.1", 0)) as kept:
        address = f"127.0.0.1:{kept.getsockname()[1]}"
        patient = [("grpc.min_reconnect_backoff_ms", 100_000)]  # until the server says something
        async with grpc.aio.insecure_channel(address, options=patient) as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put")
            with gateway(shared, address=address, kept=kept):
                await put(PutRequest(key=b"kept").SerializeToString())
            waiting = asyncio.ensure_future(put(PutRequest(key=b"kept").SerializeToString()))
            await asyncio.to_thread(wait_until, lambda: bool(select([kept], [], [], 0)[0]))  # the client has dialled
            with gateway(shared, address=address, kept=kept):
                await waiting


def write(cluster: ProcessCluster, stop: Event) -> list[str]:
    """Write consecutive numbers to a key until told to stop, and return them as text."""
    written: list[str] = []
    with connect(cluster.directory, timeout=60.0) as client:
        while not stop.is_set():
            client.put(b"watched", str(len(written)).encode())
            written.append(str(len(written)))
    return written


def values(watch: Popen[str], count: int) -> list[str]:
    """Read the next values from an etcdctl watch.  Each follows one line for the event type and one for the key."""
    return [[line(watch) for _ in range(3)][2].strip() for _ in range(count)]


@pytest.mark.needs("etcdctl")
@pytest.mark.slow
def test_a_watch_delivers_each_event_once_across_gateway_and_primary_failover(running: ProcessCluster) -> None:
    stop = Event()
    with ExitStack() as stack:
        writer = stack.enter_context(ThreadPoolExecutor())
        stack.callback(stop.set)
        with gateway(running) as address:
            watch = stack.enter_context(etcdctl(address, "watch", "watched", "--rev=1"))
            written = writer.submit(write, running, stop)
            seen = values(watch, 20)
        with gateway(running, address=address):
            seen += values(watch, 20)
            kill(running, primary_of(running))
            seen += values(watch, 20)
            stop.set()
            wait_until(written.done)  # otherwise the writer's pending put could be ordered after the next one
            told(address, "put", "watched", "the last")
            while seen[-1] != "the last":
                seen += values(watch, 1)
    assert seen == [*written.result(), "the last"]
