"""One subscription on real processes, through `kill -9` of all replicas and a change of the members."""

import asyncio
import shutil
from contextlib import aclosing

import pytest

import bft
from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import ProcessCluster, kill, stop
from tests.helpers.repository import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]


async def test_a_subscription_delivers_each_event_once_across_crashes_and_epoch_changes(tmp_path, monkeypatch):
    code = tmp_path / "code"  # the whole package `tests` is too large for a release
    code.mkdir()
    shutil.copy(ROOT / "tests" / "helpers" / "emitter.py", code)
    monkeypatch.setenv("PYTHONPATH", str(code))
    monkeypatch.syspath_prepend(code)
    cluster = ProcessCluster(tmp_path / "c")
    service = "emitter:Emitter"
    cluster.bft("cluster", "init", cluster.directory, "--service", service, "--base-port", str(free_base_port(7)))

    def crash() -> None:
        for replica in range(4):
            kill(cluster, replica)
        cluster.up()

    def grow() -> None:
        cluster.bft("cluster", "reconfigure", cluster.directory, "--replicas", "5")

    try:
        await asyncio.to_thread(cluster.up)
        async with (
            bft.connect(cluster.directory, timeout=100) as client,
            aclosing(client.subscribe(offset=1)) as events,
        ):
            told = []
            for number, accident in enumerate((crash, grow)):
                await client.call(b"emit a=before-%d b=before-%d" % (number, number))
                told.append(await anext(events))
                await asyncio.to_thread(accident)
                await client.call(b"emit c=after-%d" % number)
                told += [await anext(events), await anext(events)]
            assert client.cluster.epoch == 1
            assert [event.data for event in told] == [*[b"before-0"] * 2, b"after-0", *[b"before-1"] * 2, b"after-1"]
            async with aclosing(client.subscribe(offset=1)) as again:
                assert [await anext(again) for _ in told] == told
    finally:
        stop(cluster)
