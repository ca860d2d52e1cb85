"""The holder renews its lease in time, and knows that it is lost before the cluster expires it."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from bft import kv
from bft.client._errors import LeaseLost
from bft.client._held_leases import HeldLeases
from bft.client._result import Result
from bft.client.store import lease as module
from bft.client.store.keys import KeyValueClient
from bft.client.store.lease import Lease, held_lease
from bft.errors import ApplicationError, BftError, Timeout
from bft.protocol.contract.results import Ok
from tests.unit.kv.kv_client import SECOND
from tests.unit.kv.kv_client import Client as Service

turn = partial(asyncio.sleep, 0)


class ControlledClient(KeyValueClient):
    """The service, behind a client whose clock and connection the test controls."""

    def __init__(self) -> None:
        self.service = Service()
        self.now_s = 1000.0
        self.delay_s = 0.0  # from sending to execution
        self.failure: BftError | None = None
        self.renewals = 0

    async def call(self, operation: bytes, *, timeout: object = None) -> Result:
        if self.failure is not None:
            raise self.failure
        self.pass_time(self.delay_s)
        answer = self.service.call(operation)
        if not isinstance(answer, Ok):
            raise ApplicationError(answer.code, answer.message)
        self.renewals += operation[:2] == b"\x92\x0a"
        return Result(answer.value, 1)

    async def query(self, operation, **_): ...

    async def prove_stored(self, key, **_): ...

    def pass_time(self, seconds: float) -> None:
        self.now_s += seconds
        self.service.time_ns += round(seconds * SECOND)

    @property
    def has_key(self) -> bool:
        return self.service.get(b"k") is not None


@pytest.fixture
def cluster(monkeypatch) -> ControlledClient:
    cluster = ControlledClient()

    async def pass_by(seconds: float) -> None:
        cluster.pass_time(seconds)
        await turn()

    monkeypatch.setattr(module, "_now", lambda: cluster.now_s)
    monkeypatch.setattr(asyncio, "sleep", pass_by)
    return cluster


async def turns(count: int) -> None:
    """Let the other tasks run."""
    for _ in range(count):
        await turn()


async def test_a_held_lease_is_renewed_three_times_per_ttl_until_released(cluster):
    async with held_lease(cluster, 10, HeldLeases()) as lease:
        cluster.service.put(b"k", lease=lease.id)
        while cluster.now_s < 1100:
            await turns(1)
            lease.check()
        assert cluster.has_key
        assert 2.8 < cluster.renewals / (cluster.now_s - 1000) * 10 < 3.2
    assert not cluster.has_key


async def test_the_holder_detects_a_lost_lease_before_the_cluster_expires_it(cluster):
    async def hold() -> None:
        async with held_lease(cluster, 10, HeldLeases()) as lease:
            cluster.service.put(b"k", lease=lease.id)
            cluster.failure = Timeout("no answer", ambiguous=True)
            try:
                await asyncio.get_running_loop().create_future()
            finally:
                assert not lease.remaining
                assert cluster.has_key

    with pytest.raises(LeaseLost):
        await hold()
    cluster.pass_time(2)
    assert not cluster.has_key


async def test_remaining_lease_time_is_measured_from_when_the_request_was_sent(cluster):
    lease = Lease(cluster, 10)
    cluster.delay_s = 6
    await lease.begin()
    assert lease.remaining < 4
    await lease.end()


async def test_a_process_paused_past_the_ttl_immediately_treats_its_lease_as_lost(cluster):
    """No timer has fired yet, and even a later successful renewal does not bring the lease back."""
    lease = Lease(cluster, 10)
    await lease.begin()
    cluster.now_s += 10
    with pytest.raises(LeaseLost):
        lease.check()
    await turns(5)
    with pytest.raises(LeaseLost):
        lease.check()


async def test_a_revoked_lease_raises_lease_lost_at_the_next_renewal(cluster):
    async def hold() -> None:
        async with held_lease(cluster, 10, HeldLeases()) as lease:
            cluster.service.revoke(lease.id)
            await asyncio.get_running_loop().create_future()

    with pytest.raises(LeaseLost):
        await hold()
    assert cluster.now_s < 1005


async def test_a_lease_survives_a_few_failed_renewals(cluster):
    async with held_lease(cluster, 10, HeldLeases()) as lease:
        for _ in range(5):
            cluster.failure = Timeout("no answer", ambiguous=True)
            await turns(10)
            cluster.failure = None
            await turns(10)
            lease.check()


async def test_an_exception_in_the_with_block_propagates_and_releases_the_lease(cluster):
    for error in (TimeoutError, ValueError):
        with pytest.raises(error):
            async with held_lease(cluster, 10, HeldLeases()):
                raise error
    assert kv.decode_leases(cluster.service.value(kv.encode_leases())).leases == ()


async def test_leaving_the_with_block_succeeds_when_the_cluster_is_unreachable(cluster):
    async with held_lease(cluster, 10, HeldLeases()):
        cluster.failure = Timeout("no answer", ambiguous=True)


async def test_cancelling_the_holder_releases_its_lease(cluster):
    async def hold() -> None:
        async with held_lease(cluster, 10, HeldLeases()):
            await asyncio.get_running_loop().create_future()

    holding = asyncio.ensure_future(hold())
    await turns(3)
    holding.cancel()
    with suppress(asyncio.CancelledError):
        await holding
    assert kv.decode_leases(cluster.service.value(kv.encode_leases())).leases == ()
