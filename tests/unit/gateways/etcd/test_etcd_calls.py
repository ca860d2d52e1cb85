"""A stream that requires a leader ends when the cluster is unreachable, and only then."""

import asyncio

import pytest

from bft.errors import ApplicationError, NoQuorum
from bft.gateways.etcd import calls, health
from bft.gateways.etcd.errors import NO_LEADER, STOPPED, GrpcStatus
from bft.gateways.etcd.messages import Empty
from bft.gateways.etcd.routes import Blocking, Unary


@pytest.fixture(autouse=True)
def _quick_probes(monkeypatch):
    monkeypatch.setattr(health, "PROBE_INTERVAL_S", 0.002)


async def for_ever(*_):
    await asyncio.Future()


async def without_quorum():
    raise NoQuorum("no replica answers")


def start(running: calls.Calls, route=None, *, needs_leader=True):
    route = route or Blocking("test.Test/Wait", "", Empty, for_ever)

    async def requests():
        yield Empty()

    return asyncio.create_task(running.run(route, requests(), for_ever, needs_leader=needs_leader))


@pytest.mark.parametrize("probe", [for_ever, without_quorum])
async def test_losing_the_cluster_ends_only_streams_that_require_a_leader(probe):
    running = calls.Calls(probe)
    patient = start(running, needs_leader=False)
    assert await start(running) is NO_LEADER
    running.stop()
    assert await patient is STOPPED


@pytest.mark.parametrize("error", [None, ApplicationError("permission_denied", "no")])
async def test_streams_share_one_health_probe_and_stay_open_while_the_cluster_responds(error):
    probes: asyncio.Queue[None] = asyncio.Queue()

    async def probe():
        probes.put_nowait(None)
        if error is not None:
            raise error

    running = calls.Calls(probe)
    streams = [start(running) for _ in range(50)]
    for _ in range(10):
        await probes.get()
    running.stop()
    assert set(await asyncio.gather(*streams)) == {STOPPED}
    await asyncio.sleep(10 * health.PROBE_INTERVAL_S)
    assert probes.qsize() <= 1


@pytest.mark.parametrize("error", [KeyError, asyncio.CancelledError])
async def test_a_handler_exception_is_logged_and_returned_as_an_unknown_error(caplog, error):
    async def broken(_):
        raise error

    refused = await start(calls.Calls(for_ever), Unary("test.Test/Broken", "", Empty, broken))
    assert refused.status is GrpcStatus.UNKNOWN
    assert error.__name__ in caplog.text
