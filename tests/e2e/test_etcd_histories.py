"""The history of eight etcd clients of two gateways, while the primary lies and other replicas are killed."""

import asyncio
import random
import time
from contextlib import ExitStack
from dataclasses import replace

import grpc
import pytest

from bft.etcd import messages as m
from bft.sim.history import (
    Action,
    CasAction,
    DeleteAction,
    GetAction,
    Listing,
    Observed,
    Operation,
    PutAction,
    RangeAction,
    Swap,
    Witness,
)
from bft.sim.linearizability import check, check_by_witness
from tests.e2e.etcd import gateway
from tests.e2e.harness import Cluster
from tests.e2e.test_histories import CORRECT, prepare, running, until
from tests.etcd.client import METHODS

pytestmark = pytest.mark.e2e


class Client:
    """A client of a gateway, and the client's history."""

    def __init__(self, name: str, channel: grpc.aio.Channel, history: list[Operation]) -> None:
        self._name, self._channel, self._history = name, channel, history
        self._chance = random.Random(name)

    async def use(self, stop: asyncio.Event) -> None:
        seen: bytes | None = None
        number = 0
        while not stop.is_set():
            key, value = self._chance.choice([b"a", b"b", b"c"]), f"{self._name}/{number}".encode()
            number += 1
            choices: list[Action] = [PutAction(key, value), GetAction(key), DeleteAction(key), RangeAction(b"a", b"z")]
            if seen is not None:
                choices.append(CasAction(key, seen, value))
            action = self._chance.choice(choices)
            result = await self._perform(action)
            if isinstance(action, GetAction) and isinstance(result, bytes):
                seen = result

    async def _perform(self, action: Action) -> Observed:
        invoked_ns = time.monotonic_ns()
        answer, result = await self._execute(action)  # no call is refused, whatever happens to the replicas
        witness = Witness(answer.header.revision)
        self._history.append(Operation(self._name, action, invoked_ns, time.monotonic_ns(), result, witness))
        return result

    async def _execute(self, action: Action) -> tuple[m.TxnResponse, Observed]:
        match action:
            case PutAction(key, value):
                return await self._call("KV/Put", m.PutRequest(key=key, value=value)), None
            case GetAction(key):
                answer = await self._call("KV/Range", m.RangeRequest(key=key))
                return answer, answer.kvs[0].value if answer.kvs else None
            case DeleteAction(key):
                answer = await self._call("KV/DeleteRange", m.DeleteRangeRequest(key=key))
                return answer, answer.deleted == 1
            case RangeAction(start, end):
                answer = await self._call("KV/Range", m.RangeRequest(key=start, range_end=end or b"\0"))
                return answer, Listing(tuple([(pair.key, pair.value) for pair in answer.kvs]))
            case CasAction(key, expected, new):
                compare = m.Compare(key=key, target=m.CompareTarget.VALUE, value=expected or b"")
                put = m.RequestOp(request_put=m.PutRequest(key=key, value=new or b""))
                get = m.RequestOp(request_range=m.RangeRequest(key=key))
                answer = await self._call("KV/Txn", m.TxnRequest(compare=[compare], success=[get, put], failure=[get]))
                found = answer.responses[0].response_range.kvs
                return answer, Swap(answer.succeeded, found[0].value if found else None)

    async def _call(self, method, request):
        kind = METHODS[method][1]
        return kind.FromString(await self._channel.unary_unary(f"/etcdserverpb.{method}")(request.SerializeToString()))


def in_order(history: list[Operation]) -> list[Operation]:
    """The history with a distinct position for each operation: a write's revision, with the reads after the write."""

    def place(operation: Operation) -> tuple[int, bool, int]:
        wrote = isinstance(operation.action, PutAction) or operation.result is True
        wrote = wrote or (isinstance(operation.result, Swap) and operation.result.swapped)
        return operation.witness.seq if operation.witness else 0, not wrote, operation.invoked_ns

    placed = sorted(history, key=place)
    return [replace(operation, witness=Witness(seq)) for seq, operation in enumerate(placed, 1)]


async def grows(history: list[Operation], *, by: int) -> None:
    wanted = len(history) + by
    await until(lambda: len(history) >= wanted)


@pytest.mark.timeout(300)
async def test_a_history_through_two_gateways_is_linearizable_and_no_call_is_refused(cluster: Cluster) -> None:
    prepare(cluster)
    history: list[Operation] = []
    async with running(cluster, "equivocate_split + lying_replies") as processes:
        with ExitStack() as gateways:
            addresses = [gateways.enter_context(gateway(cluster, identity=f"c{number}")) for number in range(2)]
            channels = [grpc.aio.insecure_channel(address) for address in addresses]
            stop = asyncio.Event()
            async with asyncio.TaskGroup() as users:
                for number in range(8):
                    client = Client(f"client {number}", channels[number % 2], history)
                    users.create_task(client.use(stop))
                for victim in (*CORRECT, await processes.primary()):
                    await grows(history, by=60)
                    await processes.down_for([victim], 0.5)
                await grows(history, by=60)
                stop.set()
            for channel in channels:
                await channel.close()
    for verdict in (check(history), check_by_witness(in_order(history))):
        assert verdict, str(verdict)
