"""The history of eight etcd clients of two gateways, while the primary lies and other replicas are killed."""

import asyncio
import random
import time
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import grpc
import pytest

from bft.gateways.etcd import messages as m
from tests.helpers.processes.cluster import ProcessCluster
from tests.helpers.processes.etcd_gateway import gateway
from tests.helpers.processes.histories import CORRECT, prepare, running, until
from tests.outside.etcd.client import METHODS, path_of
from tests.outside.etcd.histories import Call, outcome_of, violations

pytestmark = pytest.mark.e2e

ALL: dict[str, Any] = {"key": b"a", "range_end": b"z"}
PLAIN = {"range": "KV/Range", "put": "KV/Put", "delete_range": "KV/DeleteRange"}


class Client:
    """A client with a lease, which makes each call at either gateway.  No call may be refused."""

    def __init__(self, name: str, channels: list[grpc.aio.Channel], history: list[Call]) -> None:
        self._name, self._channels, self._history = name, channels, history
        self._chance = random.Random(name)
        self._revision = 1  # from the last answer

    async def use(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            lease = (await self._call("Lease/LeaseGrant", m.LeaseGrantRequest(TTL=600))).ID
            for _ in range(self._chance.randint(4, 16)):
                if not stop.is_set():
                    await self._perform(self._any_transaction(lease))
            await self._perform(m.LeaseRequest(ID=lease))

    def _any_transaction(self, lease: int) -> m.TxnRequest:
        choice = self._chance.choice
        key, value = choice([b"a", b"b", b"c"]), f"{self._name} {self._revision}".encode()
        put = m.RequestOp(request_put=m.PutRequest(key=key, value=value, lease=choice([0, lease, lease])))
        delete = m.RequestOp(request_delete_range=m.DeleteRangeRequest(key=key))
        get = m.RequestOp(request_range=m.RangeRequest(key=key))
        listing = m.RequestOp(request_range=m.RangeRequest(**ALL))
        if self._chance.random() < 0.6:
            return m.TxnRequest(success=[choice([put, put, delete, get, listing])])
        compares = [
            m.Compare(key=key, target=m.CompareTarget.VALUE, result=m.CompareResult.GREATER, value=value),
            m.Compare(**ALL, target=m.CompareTarget.MOD, result=m.CompareResult.LESS, mod_revision=self._revision + 3),
            m.Compare(**ALL, target=m.CompareTarget.VERSION, result=m.CompareResult.LESS, version=4),
            m.Compare(**ALL, target=m.CompareTarget.LEASE, result=m.CompareResult.NOT_EQUAL, lease=lease),
        ]
        return m.TxnRequest(compare=[choice(compares)], success=[listing, put], failure=[listing])

    async def _perform(self, request: m.TxnRequest | m.LeaseRequest) -> None:
        invoked_ns = time.monotonic_ns()
        if isinstance(request, m.LeaseRequest):
            answer, outcome = await self._call("Lease/LeaseRevoke", request), []
        elif request.compare:
            answer = await self._call("KV/Txn", request)
            outcome = outcome_of(answer.succeeded, answer.responses)
        else:  # a single operation is a call of its own
            kind = next(kind for kind in PLAIN if request.success[0].HasField(f"request_{kind}"))
            answer = await self._call(PLAIN[kind], getattr(request.success[0], f"request_{kind}"))
            outcome = outcome_of(succeeded=True, responses=[m.ResponseOp(**{f"response_{kind}": answer})])
        self._revision = answer.header.revision
        self._history.append(Call(invoked_ns, time.monotonic_ns(), request, self._revision, outcome))

    async def _call(self, method, request):
        call = self._chance.choice(self._channels).unary_unary(path_of(method))
        return METHODS[method][1].FromString(await call(request.SerializeToString()))


def forgeries(history: list[Call]) -> Iterator[tuple[str, list[Call]]]:
    """Variants of the history, each as if the store had made one mistake."""

    def with_changed(call: Call, **fields) -> list[Call]:
        return [each._replace(**fields) if each is call else each for each in history]

    last_ns = max(call.returned_ns for call in history)
    transactions = [call for call in history if isinstance(call.request, m.TxnRequest)]
    on_ranges = [call for call in history if any(compare.range_end for compare in getattr(call.request, "compare", ()))]
    failed = next(call for call in on_ranges if not call.outcome[0] and call.outcome[1])
    yield "a stale read", with_changed(failed, invoked_ns=last_ns + 1, returned_ns=last_ns + 2)
    yield "a range that lacks a key", with_changed(failed, outcome=[False, failed.outcome[1][1:]])
    held = next(call for call in on_ranges if call.outcome[0])
    yield "a range compare that holds and is said to fail", with_changed(held, outcome=[False, held.outcome[1]])
    yield "a write that took no revision", [*history, held._replace()]
    revocations = [call._replace(request=m.LeaseRequest(ID=-1)) for call in history if not call.outcome]
    yield "keys that go with another lease", [*transactions, *revocations]


async def grows(history: list[Call], *, by: int) -> None:
    wanted = len(history) + by
    await until(lambda: len(history) >= wanted)


@pytest.mark.slow
async def test_a_history_with_range_compares_and_leases_through_two_gateways_is_linearizable(
    cluster: ProcessCluster,
) -> None:
    prepare(cluster)
    history: list[Call] = []
    async with running(cluster, "equivocate_split + lying_replies") as processes:
        with ExitStack() as gateways:
            addresses = [gateways.enter_context(gateway(cluster, identity="c0")) for _ in range(2)]
            channels = [grpc.aio.insecure_channel(address) for address in addresses]
            stop = asyncio.Event()
            async with asyncio.TaskGroup() as users:
                for number in range(8):
                    users.create_task(Client(f"client {number}", channels, history).use(stop))
                for victim in (*CORRECT, await processes.primary()):
                    await grows(history, by=60)
                    await processes.down_for([victim], 0.5)
                await grows(history, by=60)
                stop.set()
            for channel in channels:
                await channel.close()
    assert not list(violations(history))
    for fault, forged in forgeries(history):
        assert any(violations(forged)), fault
