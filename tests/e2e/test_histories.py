"""The history of eight clients while a replica process lies and the other replicas are killed, judged as a whole."""

import asyncio
import json
import os
import random
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

import pytest
from msgspec import structs

from bft import kv
from bft.client import Client, ClientSettings, connect
from bft.common.config import Address, ClusterConfig
from bft.errors import BftError, Overloaded, Timeout
from bft.sim.linearizability.checks import check, check_by_witness
from bft.sim.linearizability.history import (
    Action,
    CasAction,
    DeleteAction,
    GetAction,
    Listing,
    PutAction,
    RangeAction,
    RecordedCall,
)
from bft_bench.emulation.network import Links, Profile, proxied
from bft_bench.emulation.proxy import LinkProxy
from tests.helpers.processes.cluster import ProcessCluster
from tests.helpers.processes.histories import CLIENTS, CORRECT, LIAR, Processes, prepare, running, until
from tests.helpers.recorder import Recorder

ROUNDS: Final = int(os.environ.get("HISTORY_ROUNDS", "25"))  # for the slow tests


# --- linearizability


@dataclass
class Use:
    """The clients' operations on three shared keys."""

    recorder: Recorder = field(default_factory=Recorder)
    done: int = 0
    stop: bool = False

    async def use(self, name: str, client: Client) -> None:
        source = random.Random(name)
        seen: bytes | None = None
        number = 0
        while not self.stop:
            key, value = source.choice([b"a", b"b", b"c"]), b"%s/%d" % (name.encode(), number)
            number += 1
            choices: list[Action] = [
                PutAction(key, value),
                GetAction(key),
                CasAction(key, seen, value),
                DeleteAction(key),
                RangeAction(b"a", b"z"),
            ]
            (action,) = source.choices(choices, weights=(4, 6, 4, 1, 1))
            result = await self.recorder.perform(name, client, action)
            if isinstance(action, GetAction) and not isinstance(result, Listing | tuple | bool):
                seen = result
            self.done += 1

    async def grows(self, *, by: int) -> None:
        wanted = self.done + by
        await until(lambda: self.done >= wanted)


async def history_of(processes: Processes, *, rounds: int, seed: int) -> tuple[list[RecordedCall], int]:
    """The clients' history through the given number of crashes, and the final view."""
    chance = random.Random(seed)
    work = Use()
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as users:
        clients = [
            await stack.enter_async_context(connect(processes.cluster.directory, identity=name, timeout=100.0))
            for name in CLIENTS
        ]
        for name, client in zip(CLIENTS, clients, strict=True):
            users.create_task(work.use(name, client))
        await work.grows(by=60)
        for number in range(rounds):
            match ("primary", "one", "two", "all")[number % 4]:
                case "primary":
                    victims = [await processes.primary()]
                case "one":
                    victims = [chance.choice(CORRECT)]
                case "two":
                    victims = chance.sample(CORRECT, 2)
                case _:
                    victims = list(range(processes.cluster.n))
            await processes.down_for(victims, chance.choice([0.0, 0.5, 2.0]))
            await work.grows(by=60)
        work.stop = True
        view = max(client.status().view for client in clients)
    return work.recorder.history, view


async def assert_linearizable(cluster: ProcessCluster, behaviour: str, *, rounds: int, seed: int) -> set[int]:
    """Return the accused replicas."""
    prepare(cluster)
    async with running(cluster, behaviour) as processes:
        history, view = await history_of(processes, rounds=rounds, seed=seed)
    sys.stderr.write(f"seed {seed}: {len(history)} operations, view {view}\n")
    assert view >= 1
    for verdict in (check(history), check_by_witness(history)):
        assert verdict, f"seed {seed}: {verdict}"
    listed = json.loads(await asyncio.to_thread(cluster.bft, "evidence", "list", cluster.directory, "--json"))
    return {entry["accused"] for entry in listed}


@pytest.mark.e2e
@pytest.mark.essential
async def test_a_history_through_crashes_and_an_equivocating_primary_is_linearizable(cluster: ProcessCluster) -> None:
    assert await assert_linearizable(cluster, "equivocate_split", rounds=4, seed=1) == {LIAR}


@pytest.mark.e2e
@pytest.mark.slow
@pytest.mark.timeout(300 + 30 * ROUNDS)
@pytest.mark.parametrize(
    "behaviour", ["after(2s, equivocate_split)", "equivocate_each + lying_replies", "silent_to_f + equivocate_votes"]
)
async def test_long_histories_through_crashes_and_a_lying_primary_are_linearizable(
    cluster: ProcessCluster, behaviour: str
) -> None:
    seed = random.SystemRandom().randrange(1 << 32)
    assert await assert_linearizable(cluster, behaviour, rounds=ROUNDS, seed=seed) <= {LIAR}


# --- whether the error of a failed call is accurate

CONCURRENCY: Final = 6  # per client
SETTINGS: Final = ClientSettings(bundles_max=2, bundle_operations_max=2)  # so that calls queue, too


@dataclass
class Calls:
    """Each call writes a distinct key; records the outcome of each call."""

    done: dict[bytes, int] = field(default_factory=dict)  # maps each key to its revision
    ambiguous: set[bytes] = field(default_factory=set)
    not_executed: set[bytes] = field(default_factory=set)
    stop: bool = False

    async def call(self, name: str, client: Client, chance: random.Random) -> None:
        number = 0
        while not self.stop:
            key = f"{name}/{number}".encode()
            number += 1
            try:
                self.done[key] = await client.put(key, b"", timeout=chance.choice([0.05, 0.3, 1.0, 3.0]))
            except (Timeout, Overloaded) as error:
                ambiguous = isinstance(error, Timeout) and error.ambiguous
                (self.ambiguous if ambiguous else self.not_executed).add(key)
            except BftError as error:
                if not getattr(error, "ambiguous", False):
                    raise
                self.ambiguous.add(key)

    async def settled(self, clients: list[Client]) -> None:
        """Nothing is in flight any more."""
        await until(lambda: not any(client.status().in_flight or client.status().queued for client in clients))


@asynccontextmanager
async def client_lines(config: ClusterConfig, path: Path) -> AsyncIterator[list[LinkProxy]]:
    """A proxy to the client port of each replica; `path` is the cluster.toml that names the proxies."""
    async with AsyncExitStack() as stack:
        lines, entries = [], []
        for entry in config.replicas:
            line = LinkProxy(entry.client.host, entry.client.port)
            server = await line.listen()
            stack.callback(server.close)
            lines.append(line)
            entries.append(structs.replace(entry, client=Address("127.0.0.1", server.sockets[0].getsockname()[1])))
        await asyncio.to_thread(path.write_text, replace(config, replicas=tuple(entries)).dump())
        yield lines


async def trouble(
    processes: Processes, links: Links, lines: list[LinkProxy], chance: random.Random, number: int
) -> None:
    """Inject a fault, and then remove it."""
    seconds = chance.uniform(0.2, 2.5)
    replicas = range(processes.cluster.n)
    match number % 4:
        case 0:
            await processes.down_for(chance.sample(replicas, chance.choice([1, 2])), seconds)
        case 1:
            cut = chance.sample(lines, chance.choice([2, 3, 4]))
            for line in cut:
                line.is_up.clear()
            await asyncio.sleep(seconds)  # paces the fault
            for line in cut:
                line.is_up.set()
        case 2:
            alone = chance.choice(replicas)
            pairs = [(a, b) for a in replicas for b in replicas if a != b and alone in {a, b}]
            one_way = [pair for pair in pairs if chance.random() < 0.8]
            await links.cut(one_way)
            await asyncio.sleep(seconds)  # paces the fault
            await links.heal(one_way)
        case _:
            await processes.down_for(chance.sample(replicas, chance.choice([3, 4])), seconds)


async def executed(cluster: ProcessCluster, config: ClusterConfig) -> dict[bytes, list[int]]:
    """The service's own history: every write of each key, by revision."""
    found: dict[bytes, list[int]] = {}
    async with connect(cluster.directory, identity=CLIENTS[0], timeout=60.0) as client:
        last = await client.put(b"last", b"")
        async with aclosing(client.watch(since=1)) as changes:
            async for revision, events in changes:
                if revision == last:
                    return found
                for event in events:
                    assert event.kind is kv.EventKind.PUT
                    found.setdefault(event.key, []).append(revision)
    raise AssertionError("a watch ended")


async def assert_errors_are_true(cluster: ProcessCluster, behaviour: str, *, rounds: int, seed: int) -> None:
    """Assert that no call reported as "not executed" ran, that none ran twice, and that each with a result ran."""
    chance = random.Random(seed)
    config = prepare(cluster)
    told = Calls()
    over_lines = cluster.directory / "over-lines.toml"
    async with (
        proxied(cluster.directory, Profile()) as links,
        running(cluster, behaviour) as processes,
        client_lines(config, over_lines) as lines,
        AsyncExitStack() as stack,
    ):
        clients = [
            await stack.enter_async_context(connect(over_lines, identity=name, timeout=60.0, settings=SETTINGS))
            for name in CLIENTS
        ]
        async with asyncio.TaskGroup() as workers:
            for name, client in zip(CLIENTS, clients, strict=True):
                for number in range(CONCURRENCY):
                    who = f"{name}/{number}"
                    workers.create_task(told.call(who, client, random.Random(f"{seed}/{who}")))
            for number in range(rounds):
                await asyncio.sleep(chance.uniform(0.5, 2.0))
                await trouble(processes, links, lines, chance, number)
            told.stop = True
        await told.settled(clients)
        happened = await executed(cluster, config)
    sys.stderr.write(
        f"seed {seed}: {len(told.done)} done, {len(told.ambiguous)} ambiguous, of which "
        f"{len(told.ambiguous & happened.keys())} executed, {len(told.not_executed)} not executed\n"
    )
    assert told.done
    assert told.ambiguous
    assert told.not_executed
    assert told.not_executed.isdisjoint(happened)
    assert {key: happened.get(key) for key in told.done} == {key: [revision] for key, revision in told.done.items()}
    assert {key for key, revisions in happened.items() if len(revisions) > 1} == set()
    assert happened.keys() <= told.done.keys() | told.ambiguous


@pytest.mark.e2e
@pytest.mark.slow
async def test_a_call_reported_as_not_executed_is_never_executed(cluster: ProcessCluster) -> None:
    await assert_errors_are_true(cluster, "equivocate_split", rounds=4, seed=1)


@pytest.mark.e2e
@pytest.mark.slow
@pytest.mark.timeout(300 + 30 * ROUNDS)
@pytest.mark.parametrize("behaviour", ["after(2s, silent)", "equivocate_each", "censor + lying_replies"])
async def test_not_executed_errors_stay_accurate_through_many_faults(cluster: ProcessCluster, behaviour: str) -> None:
    seed = random.SystemRandom().randrange(1 << 32)
    await assert_errors_are_true(cluster, behaviour, rounds=ROUNDS, seed=seed)
