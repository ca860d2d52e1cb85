"""Subscriptions of the SDK and of the command line against real nodes."""

import asyncio
from contextlib import AsyncExitStack, aclosing
from typing import Any

import pytest

import bft
from bft.cli import main
from bft.client import _watch
from bft.protocol.contract.events import EventPage, Subscription, encode_answer
from bft.protocol.contract.results import encode_ok
from bft.protocol.contract.store_hooks import PollResult
from bft.service import Offset, ServiceEvent
from tests.helpers.execution.altered_reads import AlteredReads
from tests.helpers.nodes.cluster import make_cluster, replica_config, running, running_cluster
from tests.integration.sdk_clients import client_of, cluster_on_a_thread

SERVICE = "lent:Emitter"


class Liar(AlteredReads):
    """Invents an event for the topic `invents`, hides those of `hides`, and tells other subscribers they are late."""

    def poll_events(self, question: bytes, since: int = 0, *, client: bytes, client_name: str) -> PollResult:
        _, since, topic, _, _ = Subscription.decode(question)
        lies = {
            b"invents": EventPage((ServiceEvent(Offset(since), topic, b"lie"),), since + 1),
            b"hides": EventPage((), 1 << 60),
        }
        return PollResult(encode_ok(encode_answer(lies.get(topic, 1 << 60))))


async def test_a_lying_replica_cannot_invent_or_hide_events_or_end_a_subscription(tmp_path):
    make_cluster(tmp_path, durability="memory", service=SERVICE)
    async with AsyncExitStack() as stack:
        for replica in range(4):
            parts: dict[str, Any] = {"make_state": Liar} if replica == 0 else {}
            await stack.enter_async_context(running(replica_config(tmp_path, replica), **parts))
        client = await stack.enter_async_context(client_of(tmp_path))
        for topic in (b"invents", b"hides", b"late"):
            async with aclosing(client.subscribe(topic, offset=1)) as events:
                for data in (b"1", b"2"):
                    event = asyncio.ensure_future(anext(events))
                    emitted = await client.call(b"emit %s=%s" % (topic, data))
                    assert await event == (int(emitted.value), topic, data)


async def test_a_subscription_starts_now_or_catches_up_from_an_offset_without_pausing(tmp_path, monkeypatch):
    monkeypatch.setattr(_watch, "POLL_PAUSE_S", 1000)
    monkeypatch.setattr(_watch, "PAUSE_MAX_S", 1000)
    make_cluster(tmp_path, durability="memory", service=SERVICE)
    async with running_cluster(tmp_path), client_of(tmp_path) as client:
        await client.call(b"emit" + b" other" * 600 + b" a=before")
        async with aclosing(client.subscribe(b"a")) as events:
            await client.call(b"emit other a=after")
            assert (await anext(events)).data == b"after"
        async with aclosing(client.subscribe("a", offset=1)) as events:
            assert (await anext(events)).data == b"before"
        with pytest.raises(TypeError, match=r"offset.*`subscribe`"):
            await anext(client.watch(since=await client.next_offset() + 1))
        with pytest.raises(ValueError, match="at most 256 bytes"):
            await anext(client.subscribe(bytes(257)))


def test_the_commands_query_a_service_and_print_its_events(tmp_path, capsys):
    make_cluster(tmp_path, durability="memory", service=SERVICE)
    where = ["--cluster", str(tmp_path), "--as", "test"]
    with cluster_on_a_thread(tmp_path):
        with bft.sync.connect(tmp_path, identity="test") as client:
            client.call(b"emit a=1 b=2 a=\x1b")
        capsys.readouterr()
        assert main.run(["subscribe", "a", "--offset", "1", "--count", "2", *where]) == 0
        assert main.run(["subscribe", "--offset", "2", "--count", "1", "--json", *where]) == 0
        assert main.run(["query", "this", *where]) == 0
    lines = ["1\ta\t1", "3\ta\t\x1b", '{"offset": 2, "topic": "b", "data": "2"}', "read this"]
    assert capsys.readouterr().out.splitlines() == lines
