"""`bft member rotate ca` under running processes, none of which is restarted."""

import asyncio
import os
import shutil
import signal
import sys
from subprocess import PIPE, Popen

import pytest

import bft
from tests.e2e.harness import ENVIRONMENT, Cluster, load, read_back, wait_until

WRITER = """
import sys, bft
with bft.sync.connect(sys.argv[1]) as client:
    for _ in sys.stdin:
        print(client.put(b"key", b""), flush=True)
"""


def rotate(cluster: Cluster, *options: str) -> None:
    cluster.bft("member", "rotate", "ca", *options, "--cluster", cluster.directory)


@pytest.mark.slow
async def test_no_call_of_a_busy_client_fails_during_the_whole_rotation(running: Cluster):
    async with bft.connect(running.directory) as client:
        async with client.lock(b"held", ttl=60) as lock, load(client) as seen:
            await seen.grows(by=20)
            await asyncio.to_thread(rotate, running)
            await asyncio.to_thread(rotate, running, "--finish")
            await seen.grows(by=100)
            lock.check()
        assert client.cluster.epoch == 2
        assert await read_back(client) == seen.done


@pytest.mark.slow
def test_a_replica_and_a_client_that_missed_the_whole_rotation_come_back_with_the_new_certificates(
    running: Cluster, tmp_path
):
    away = tmp_path / "away"  # the client's machine, where the new certificate arrives late
    shutil.copytree(running.directory / "clients" / "default", away / "clients" / "default")
    shutil.copy(running.directory / "cluster.toml", away)
    with Popen([sys.executable, "-c", WRITER, away], stdin=PIPE, stdout=PIPE, text=True, env=ENVIRONMENT) as client:
        assert client.stdin is not None
        assert client.stdout is not None
        print(file=client.stdin, flush=True)
        first = int(client.stdout.readline())
        stopped = (client.pid, running.pid(3))
        for pid in stopped:
            os.kill(pid, signal.SIGSTOP)
        try:
            rotate(running)
            rotate(running, "--finish")
        finally:
            for pid in stopped:
                os.kill(pid, signal.SIGCONT)
        shutil.copy(running.directory / "clients" / "default" / "client.crt", away / "clients" / "default")
        wait_until(lambda: all(row["reachable"] for row in running.status()["replicas"]))
        print(file=client.stdin, flush=True)
        assert int(client.stdout.readline()) == first + 1
