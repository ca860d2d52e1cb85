"""One caller at a time holds a lock or leads, in the order of arrival."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from bft import kv
from bft.client._held_leases import HeldLeases
from bft.client.store.keys import KeyValueClient
from bft.client.store.lock import held_lock
from bft.gateways.etcd.errors import NOT_LEADER, PERMISSION_DENIED, SESSION_EXPIRED
from bft.gateways.etcd.feeds import Feeds
from bft.gateways.etcd.leases import LeaseService
from bft.gateways.etcd.locks import LockService
from bft.gateways.etcd.messages import CampaignRequest, LeaderRequest, LockRequest, ProclaimRequest, UnlockRequest
from tests.helpers.etcd.cluster import HarnessCluster, gateway_on, refusal, turns
from tests.unit.gateways.etcd.streams import Stream, running


class Sdk(KeyValueClient):
    """The SDK's operations on the cluster of a test."""

    def __init__(self, cluster: HarnessCluster) -> None:
        self._cluster = cluster

    async def call(self, operation, **_):
        return await self._cluster.call(operation)

    async def query(self, operation, **_):
        return await self._cluster.query(operation)

    async def prove_stored(self, key, **_):
        raise NotImplementedError


@pytest.fixture
def cluster():
    """A cluster with the leases 1 to 5, of 100 to 500 seconds."""
    made = HarnessCluster(history_seconds=300)
    for lease in range(1, 6):
        made.execute(kv.encode_lease_grant(lease, 100 * lease))
    return made


@asynccontextmanager
async def locks_on(cluster):
    async with gateway_on(cluster) as gateway:
        yield LockService(gateway, Feeds(gateway), LeaseService(gateway))


@pytest.fixture
async def locks(cluster):
    async with locks_on(cluster) as service:
        yield service


async def begin(call):
    """Start a call, and return its task once it has finished or blocked."""
    task = asyncio.ensure_future(call)
    await turns()
    return task


def lock(locks, lease):
    return locks.lock(LockRequest(name=b"x", lease=lease))


def campaign(locks, lease, value):
    return locks.campaign(CampaignRequest(name=b"x", lease=lease, value=value))


async def queue(cluster):
    await turns()
    return [key for key, _ in (await Sdk(cluster).range(prefix=b"x/")).items]


# --- Lock -------------------------------------------------------------------------------------------------------------


async def test_a_lock_is_granted_in_arrival_order_across_two_gateways(cluster, locks):
    async with locks_on(cluster) as other:
        calls = [await begin(lock((locks, other)[lease % 2], lease)) for lease in (3, 5, 2, 1, 4)]
        while calls:
            assert [call.done() for call in calls] == [True] + [False] * (len(calls) - 1)
            await locks.unlock(UnlockRequest(key=calls.pop(0).result().key))
            await turns()


async def test_cancelling_a_waiter_does_not_grant_the_lock_to_the_next_waiter(cluster, locks):
    holder, cancelled, last = [await begin(lock(locks, lease)) for lease in (1, 2, 3)]
    cancelled.cancel()
    assert await queue(cluster) == [b"x/1", b"x/3"]
    assert not last.done()
    await locks.unlock(UnlockRequest(key=holder.result().key))
    await last


async def test_cancelling_a_lock_call_while_its_write_is_pending_leaves_no_key(cluster, locks):
    cluster.latency = lambda: 10
    call = asyncio.create_task(lock(locks, 1))
    await turns(3)
    call.cancel()
    assert await queue(cluster) == []
    assert cluster.status().revision == 3


async def test_a_retried_lock_call_keeps_its_queue_position_until_cancelled(cluster, locks):
    await lock(locks, 1)
    cluster.put(b"x/2", lease=2)  # written by a gateway that has since stopped
    again = await begin(lock(locks, 2))
    assert [entry.create_revision for _, entry in (await Sdk(cluster).range(prefix=b"x/2")).items] == [3]
    again.cancel()
    assert await queue(cluster) == [b"x/1"]


async def test_a_cancelled_call_does_not_release_the_lock_acquired_by_its_retry(cluster, locks):
    slow = cluster.client("slow")
    async with locks_on(slow) as lost:
        holder, cancelled = await lock(locks, 1), await begin(lock(lost, 2))
        slow.latency = lambda: 50
        cancelled.cancel()
        await locks.unlock(UnlockRequest(key=holder.key))
        await lock(locks, 2)
        await turns(300)
        assert await queue(cluster) == [b"x/2"]


async def test_a_holder_keeps_the_lock_after_cancelling_a_repeated_lock_call(cluster, locks):
    await lock(locks, 1)
    again = asyncio.create_task(lock(locks, 1))
    await turns(1)
    again.cancel()
    assert await queue(cluster) == [b"x/1"]


async def test_lease_expiry_passes_the_lock_from_the_holder_to_the_next_waiter(cluster, locks):
    await lock(locks, 1)
    waiter = await begin(lock(locks, 2))
    cluster.wait(150)
    assert (await waiter).key == b"x/2"


async def test_a_waiter_with_an_expired_lease_does_not_get_the_lock(cluster, locks):
    holder, waiter = await lock(locks, 2), await begin(lock(locks, 1))
    cluster.wait(150)
    await locks.unlock(UnlockRequest(key=holder.key))
    assert await refusal(waiter) is SESSION_EXPIRED


async def test_a_waiter_gets_the_lock_even_if_the_unlock_event_was_compacted(cluster, locks):
    holder, waiter = await lock(locks, 4), await begin(lock(locks, 5))
    cluster.is_silent = True
    await locks.unlock(UnlockRequest(key=holder.key))
    cluster.is_silent = False
    cluster.wait(350)
    assert (await waiter).key == b"x/5"


async def test_gateway_locks_and_sdk_locks_are_mutually_exclusive(cluster, locks):
    def watch(key, since):
        return cluster.watch(start=key, end=key + b"\0", since=since)

    release, held = asyncio.Event(), []

    async def hold():
        async with held_lock(Sdk(cluster), watch, b"x", value=b"", ttl=600, wait=None, leases=HeldLeases()) as mine:
            held.append(mine)
            await release.wait()

    first, sdk, last = await lock(locks, 1), await begin(hold()), await begin(lock(locks, 2))
    assert not held
    await locks.unlock(UnlockRequest(key=first.key))
    await turns()
    assert held
    assert not last.done()
    release.set()
    await asyncio.gather(sdk, last)


async def test_a_restricted_gateway_can_lock_only_names_within_its_prefix(cluster):
    async with locks_on(cluster.tenant("north", b"x/")) as locks:
        holder, waiter = await lock(locks, 0), await begin(lock(locks, 0))
        await locks.unlock(UnlockRequest(key=holder.key))
        await waiter
        assert await refusal(locks.lock(LockRequest(name=b"y"))) is PERMISSION_DENIED


# --- Election ---------------------------------------------------------------------------------------------------------


async def test_a_leader_with_an_expired_lease_is_replaced_and_cannot_proclaim(cluster, locks):
    first, second = await campaign(locks, 1, b"first"), await begin(campaign(locks, 2, b"second"))
    assert (await locks.leader(LeaderRequest(name=b"x"))).kv.value == b"first"
    cluster.wait(150)
    await second
    assert await refusal(locks.proclaim(ProclaimRequest(leader=first.leader, value=b"late"))) is NOT_LEADER
    assert (await locks.leader(LeaderRequest(name=b"x"))).kv.value == b"second"


async def test_a_leader_key_from_an_earlier_term_cannot_proclaim_or_resign(locks):
    old = ProclaimRequest(leader=(await campaign(locks, 1, b"old")).leader)
    await locks.resign(old)
    await campaign(locks, 1, b"new")
    assert await refusal(locks.proclaim(old)) is NOT_LEADER
    await locks.resign(old)
    assert (await locks.leader(LeaderRequest(name=b"x"))).kv.value == b"new"


async def test_a_slow_observer_sees_every_leader_value_once_and_no_candidate_values(cluster, locks):
    stream = Stream()
    async with running(locks.observe(LeaderRequest(name=b"x"), stream.send)):
        assert not await stream.rest()
        cluster.is_silent = True
        first = (await campaign(locks, 3, b"1")).leader
        cluster.put(b"x/2", b"never leads"), cluster.put(b"x/1", b"3"), cluster.put(b"x/0", b"never leads")
        await locks.proclaim(ProclaimRequest(leader=first, value=b"2"))
        cluster.execute(kv.encode_delete(b"x/2"))
        await locks.resign(ProclaimRequest(leader=first))
        cluster.is_silent = False
        cluster.tell()
        assert [answer.kv.value for answer in await stream.rest()] == [b"1", b"2", b"3"]


async def test_an_observer_resumes_from_the_current_leader_after_history_is_compacted(cluster, locks):
    stream = Stream()
    async with running(locks.observe(LeaderRequest(name=b"x"), stream.send)):
        await turns()
        cluster.is_silent = True
        cluster.put(b"x/1", b"lost"), cluster.put(b"x/1", b"present")
        cluster.is_silent = False
        cluster.wait(1000)
        assert [answer.kv.value for answer in await stream.rest()] == [b"present"]
