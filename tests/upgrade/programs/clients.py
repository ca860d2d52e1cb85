"""The clients of one release: they call the SDK and a gateway until the standard input is closed.

    clients.py store|typed CLUSTER GATEWAY_PORT NAME PAUSE_S RECORDS

A client pauses after each round of calls, for PAUSE_S on average, or until a line arrives on the standard input.
Each result is appended to the file RECORDS as a line of JSON, for the test to judge.  A call that fails ends the
program.  Both releases run it, so it may use only the public names of 0.6.0.
"""

import asyncio
import base64
import itertools
import json
import random
import sys
import time
from collections.abc import AsyncIterator, Awaitable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, Protocol, TextIO

import aiohttp
from depot import Depot  # type: ignore[import-not-found]

import bft
from bft import kv

_KEYS = ("a", "b", "c")
_TIMEOUT_S = 120
_MISSING_LEASE = 77
_LONG_KEY = "k" * 17


class Reading(NamedTuple):
    value: str | None
    is_fast: bool = False


class Refusal(NamedTuple):
    code: str
    message: str


class Caller(Protocol):
    """One way to use the cluster."""

    async def put(self, key: str, value: str) -> None: ...

    async def get(self, key: str) -> Reading: ...

    async def provoke_refusals(self) -> dict[str, Refusal]: ...


async def refusal_of(call: Awaitable[object]) -> Refusal:
    try:
        result = await call
    except bft.ApplicationError as error:
        return Refusal(error.code, error.message)
    raise AssertionError(f"expected a refusal, got {result!r}")


class Gateway:
    """JSON over HTTP, which both gateways speak.  Any error is raised as an ApplicationError."""

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self._session = session

    async def post(self, path: str, **body: object) -> Any:
        async with self._session.post(path, json=body) as response:
            answer = await response.json(content_type=None)
        if not response.ok:
            raise bft.ApplicationError(str(answer["code"]), answer["message"])
        return answer


# --- the key-value store


class StoreSdk:
    def __init__(self, client: bft.Client) -> None:
        self._client = client

    async def put(self, key: str, value: str) -> None:
        await self._client.put(key, value)

    async def get(self, key: str) -> Reading:
        read = await self._client.query(kv.encode_get(key))
        entry = kv.decode_get(read.value)
        return Reading(None if entry is None else entry.value.decode(), is_fast=not read.was_ordered)

    async def provoke_refusals(self) -> dict[str, Refusal]:
        return {
            "missing lease": await refusal_of(self._client.put("a", "spoiled", lease=_MISSING_LEASE)),
            "read that writes": await refusal_of(self._client.query(kv.encode_put("a", "spoiled"))),
        }

    async def events(self) -> AsyncIterator[str]:
        async for change in self._client.watch(end="d", since=1):
            for event in change.events:
                assert event.entry is not None
                yield f"written {event.entry.value.decode()}"

    async def write_expiring_keys(self) -> None:
        """The replicas have to agree on the batch in which each of these keys expires."""
        for number in itertools.count():
            await self._client.put(f"expiring/{number}", "", ttl=0.5)
            await asyncio.sleep(0.5)


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class EtcdGateway(Gateway):
    async def put(self, key: str, value: str) -> None:
        await self.post("/v3/kv/put", key=_base64(key), value=_base64(value))

    async def get(self, key: str) -> Reading:
        found = (await self.post("/v3/kv/range", key=_base64(key))).get("kvs")
        return Reading(base64.b64decode(found[0]["value"]).decode() if found else None)

    async def provoke_refusals(self) -> dict[str, Refusal]:
        key = _base64("a")
        return {
            "etcd's missing lease": await refusal_of(self.post("/v3/kv/put", key=key, lease=_MISSING_LEASE)),
            "etcd's future revision": await refusal_of(self.post("/v3/kv/range", key=key, revision=1 << 40)),
        }


# --- the typed service


class TypedSdk:
    def __init__(self, client: bft.Client) -> None:
        self._client = client
        self._depot = client.service(Depot)

    async def put(self, key: str, value: str) -> None:
        await self._depot.put(key, value)

    async def get(self, key: str) -> Reading:
        read = await self._client.query(Depot.get.encode(key))
        return Reading(json.loads(read.value), is_fast=not read.was_ordered)

    async def provoke_refusals(self) -> dict[str, Refusal]:
        # These calls are in bytes, because the SDK would refuse them before the replicas could.
        long_key = b'["put",{"key":"%s","value":""}]' % _LONG_KEY.encode()
        return {
            "the service's own": await refusal_of(self._depot.spoil("a")),
            "missing role": await refusal_of(self._depot.unlock()),
            "long key": await refusal_of(self._client.call(long_key)),
            "read without a key": await refusal_of(self._client.query(b'["get",{}]')),
        }

    async def events(self) -> AsyncIterator[str]:
        async for event in self._depot.news.subscribe(offset=1):
            if event.key in _KEYS:  # the tour repeats its events
                yield event.value


class HttpGateway(Gateway):
    async def put(self, key: str, value: str) -> None:
        await self.post("/put", key=key, value=value)

    async def get(self, key: str) -> Reading:
        return Reading(await self.post("/get", key=key))

    async def provoke_refusals(self) -> dict[str, Refusal]:
        return {
            "the service's own": await refusal_of(self.post("/spoil", key="a")),
            "missing role": await refusal_of(self.post("/unlock")),
            "long key": await refusal_of(self.post("/put", key=_LONG_KEY, value="")),
        }


# --- the load


class Records:
    def __init__(self, file: TextIO) -> None:
        self._file = file

    def add(self, kind: str, client: str, invoked_ns: int, **fields: object) -> None:
        """The monotonic clock is the same in all processes of a machine."""
        record = {"kind": kind, "client": client, "invoked_ns": invoked_ns, "returned_ns": time.monotonic_ns()}
        self._file.write(json.dumps(record | fields) + "\n")
        self._file.flush()


class Pace:
    """Decides when the clients begin their next round, and when they stop."""

    def __init__(self, pause_s: float) -> None:
        self.is_stopped = False
        self._pause_s = pause_s
        self._hurried = asyncio.Event()

    async def pause(self, chance: random.Random) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._hurried.wait(), chance.uniform(0, 2 * self._pause_s))

    async def follow_input(self) -> None:
        reader = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
        async for _ in reader:
            self._hurried.set()
            self._hurried.clear()
        self.is_stopped = True


async def call_at(pace: Pace, name: str, caller: Caller, records: Records) -> None:
    """No call is cancelled, so every write that takes effect is recorded."""
    chance = random.Random(name)
    for number in itertools.count():
        if pace.is_stopped:
            return
        key = chance.choice(_KEYS)
        value = f"{name}/{number}"
        invoked_ns = time.monotonic_ns()
        await caller.put(key, value)
        records.add("put", name, invoked_ns, key=key, value=value)

        key = chance.choice(_KEYS)
        invoked_ns = time.monotonic_ns()
        reading = await caller.get(key)
        records.add("get", name, invoked_ns, key=key, value=reading.value, is_fast=reading.is_fast)

        invoked_ns = time.monotonic_ns()
        for cause, refusal in (await caller.provoke_refusals()).items():
            records.add("refusal", name, invoked_ns, cause=cause, code=refusal.code, message=refusal.message)
        await pace.pause(chance)


async def follow(name: str, events: AsyncIterator[str], records: Records) -> None:
    async for event in events:
        records.add("event", name, time.monotonic_ns(), text=event)


async def main(service: str, cluster: str, port: str, name: str, pause_s: float, records: Records) -> None:
    async with (
        bft.connect(cluster, timeout=_TIMEOUT_S) as client,
        aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session,
        asyncio.TaskGroup() as group,
    ):
        sdk = StoreSdk(client) if service == "store" else TypedSdk(client)
        gateway = EtcdGateway(session) if service == "store" else HttpGateway(session)
        pace = Pace(pause_s)
        group.create_task(call_at(pace, f"{name}/sdk", sdk, records))
        group.create_task(call_at(pace, f"{name}/gateway", gateway, records))
        endless = [group.create_task(follow(f"{name}/sdk", sdk.events(), records))]
        if isinstance(sdk, StoreSdk):
            endless.append(group.create_task(sdk.write_expiring_keys()))
        await pace.follow_input()
        for task in endless:
            task.cancel()


if __name__ == "__main__":
    _, service, cluster, port, name, pause_s, path = sys.argv
    with Path(path).open("a") as file:
        asyncio.run(main(service, cluster, port, name, float(pause_s), Records(file)))
