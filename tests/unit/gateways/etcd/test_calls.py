"""A stream that requires a leader ends when the cluster is unreachable, and only then."""

import asyncio
import time

import pytest

from bft.errors import ApplicationError, NoQuorum, Overloaded
from bft.gateways.etcd import calls, health
from bft.gateways.etcd.errors import DEADLINE_EXCEEDED, NO_LEADER, STOPPED, GrpcStatus
from bft.gateways.etcd.messages import Empty
from bft.gateways.etcd.routes import BidiStream, Blocking, ServerStream, Unary


@pytest.fixture(autouse=True)
def _quick_probes(monkeypatch):
    monkeypatch.setattr(health, "PROBE_INTERVAL_S", 0.002)


async def for_ever(*_):
    await asyncio.Future()


async def without_quorum():
    raise NoQuorum("no replica answers")


def start(running: calls.Calls, route=None, *, needs_leader=True, timeout=b""):
    route = route or Blocking("test.Test/Wait", "", Empty, for_ever)

    async def requests():
        yield Empty()

    headers = {b"hasleader": b"true" if needs_leader else b"false", b"grpc-timeout": timeout}
    return asyncio.create_task(running.run(route, requests(), for_ever, headers))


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


@pytest.mark.parametrize("kind", [Blocking, ServerStream, BidiStream])
async def test_a_stream_ends_at_its_deadline_even_if_the_gateway_stops_meanwhile(kind):
    running = calls.Calls(for_ever)

    async def wait(*_):
        try:
            await for_ever()
        finally:
            running.stop()

    assert await start(running, kind("test.Test/Wait", "", Empty, wait), timeout=b"1m") is DEADLINE_EXCEEDED


@pytest.mark.parametrize(
    ("kind", "status"),
    [
        (Unary, GrpcStatus.RESOURCE_EXHAUSTED),
        (ServerStream, GrpcStatus.UNAVAILABLE),
        (BidiStream, GrpcStatus.UNAVAILABLE),
    ],
)
async def test_overload_ends_a_stream_with_a_status_after_which_clients_reopen_it(kind, status):
    async def overloaded(*_):
        raise ExceptionGroup("the stream's tasks", [Overloaded("the queue is full")])

    refused = await start(calls.Calls(for_ever), kind("test.Test/Busy", "", Empty, overloaded))
    assert refused.status is status


async def test_other_calls_run_between_the_slow_requests_of_a_stream():
    order = []

    async def requests():
        for _ in range(2):
            time.sleep(2 * calls._TURN_S)  # noqa: ASYNC251 (as if it were parsing)
            order.append("request")
            asyncio.get_running_loop().call_soon(order.append, "other")
            yield Empty()

    async def read_all(stream, _):
        async for _request in stream:
            pass

    await calls.Calls(for_ever).run(BidiStream("test.Test/Read", "", Empty, read_all), requests(), for_ever, {})
    assert order[:3] == ["request", "other", "request"]
