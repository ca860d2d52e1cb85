"""Replicas that follow the reference's history, and must agree with it although they differ in every permitted way.

A follower skips batches and fetches a later state, returns to an earlier one, restarts, answers fast reads, and
performs dry runs, also of batches that do not come next.  It may live in a process with another hash seed.
"""

import os
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from multiprocessing import get_context
from random import Random
from typing import Any, NamedTuple
from unittest.mock import patch

from bft.common.config import ClusterConfig
from bft.common.proofs.member_keys import CertifiedMemberKeys
from bft.consensus.ports import BatchOutcomes
from bft.execution.executor import BatchExecutor
from bft.execution.own_release import OwnRelease
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.messages import Batch
from bft.service import Context, DueTimes, Service
from bft.sim.machine.releases import SimulatedReleases
from bft.state.blocks import Blocks
from bft.state.snapshot import Snapshot
from bft.state.transfer import answer_for
from tests.campaigns.fuzz.model import require
from tests.campaigns.fuzz.services import RELEASES, Imported, Plan


class Executed(NamedTuple):
    batch: Batch
    effects: dict[str, Any]
    due_ns: int | None


class Checkpoint(NamedTuple):
    root: bytes
    blocks: list[bytes]
    status: Any


class Period(NamedTuple):
    """The history from the founding, a restore or the beginning of an epoch, up to the next of these."""

    config: ClusterConfig
    start: int
    blocks: list[bytes]  # of the first state; empty at the founding
    batches: dict[int, Executed]
    checkpoints: dict[int, Checkpoint]


class SwitchingExecutor(BatchExecutor):
    """Runs the service that `services` has for the digest of the release in force."""

    def __init__(self, config: ClusterConfig, state: ReplicatedState, services: dict[str, Imported]) -> None:
        super().__init__(config.parameters, CertifiedMemberKeys(config), state)
        self._config = config
        installed = next(code for code, each in services.items() if each.cls is type(state.calls.service))
        state.release.use_releases(OwnRelease(installed), SimulatedReleases(services))

    def found(self) -> None:
        self.state.set_policy(self._config.policy)
        self.state.set_initial_versions(self._config.versions, self._config.release)


@contextmanager
def due_work() -> Iterator[list[int]]:
    """Collect the work of each timer and slice.  A difference would reach the state only near a limit."""
    works: list[int] = []
    on_due = Service.on_due

    def metered(service: Service, ctx: Context) -> None:
        try:
            on_due(service, ctx)
        finally:
            works.append(ctx.store.work)

    with patch.object(Service, "on_due", metered):
        yield works


def effects_of(executed: BatchOutcomes, works: list[int]) -> dict[str, Any]:
    return {"results": executed.outcomes, "answers": executed.answers, "work": (executed.surpluses, works)}


def status_of(state: ReplicatedState) -> Any:
    """Return what a replica derives from its state and keeps in memory."""
    reads = state.reads
    ctx = reads._begin(b"", "")
    context = ctx.is_full, ctx.lost_offsets, ctx.now_ns, ctx.time_ns, ctx.seq, ctx.version, ctx.suspended
    quotas = [(prefix, tuple(usage)) for prefix, usage, _ in reads.quotas]
    migrations = {report.table: report for report in reads.migrations() if report.rows_done or report.rows_left}
    due = DueTimes(*state.calls.service.due_ns_by_clock(ctx.store, ctx.version))
    return (
        context,
        due,
        state._workspace.space_at_refusal,
        quotas,
        migrations,
        reads.store_bytes,
        reads.nearly_full,
        state.in_force.approved_codes,
    )


class Follower:
    def __init__(self, plan: Plan, chance: Random, seen: Counter[str]) -> None:
        self._chance = chance
        self._seen = seen
        self._newest = plan.services[RELEASES[-1]]
        self._services = plan.by_digest
        if not plan.changes_freely and chance.random() < 0.5:  # as under an override
            self._services = dict.fromkeys(plan.by_digest, self._newest)
        self._curiosity = chance.choice([0, 0.2, 0.6])  # how often it does something that may fill a cache

    def follow(self, history: list[Period]) -> None:
        """Raises Violation."""
        for period in history:
            self._period = period
            self._restart(period.start, period.blocks)
            while self._executor.last_executed + 1 in period.batches:
                self._execute_next()
                self._stray()
            for seq in list(period.checkpoints)[:1]:  # the longest rollback, after which most of its memory is wrong
                self._fetch(seq)
                self._compare_memory()

    def _execute_next(self) -> None:
        executor = self._executor
        seq = executor.last_executed + 1
        batch, expected, _ = self._period.batches[seq]
        if self._is_curious():
            predicted = executor.dry_run(batch)
            require(predicted == expected["results"][: len(predicted)], "dry run", seq, predicted, expected["results"])
        if self._is_curious():
            self._speculate()
        with due_work() as works:
            executed = executor.execute(batch, with_disk_costs=self._is_curious())
        for name, found in effects_of(executed, works).items():
            require(found == expected[name], f"same {name}", f"in batch {seq}:", found, expected[name])
        if seq in self._period.checkpoints:
            require(executor.checkpoint() == self._period.checkpoints[seq].root, "same root", seq)
            executor.state.checkpoints.release_below(seq)
        if self._is_curious():
            self._compare_memory()

    def _is_curious(self) -> bool:
        return self._chance.random() < self._curiosity

    def _speculate(self) -> None:
        """Try any batch of the past or the future.  That must leave nothing behind, not even its work."""
        executor = self._executor
        batch = self._chance.choice(list(self._period.batches.values())).batch
        executor.dry_run(batch)
        executor.root()
        for request in batch.requests[:1]:
            executor.estimate_disk_cost(request)
            self._read(request.message.operations[0])
        self._read(b'["exhaust",{}]')

    def _read(self, query: bytes) -> None:
        self._executor.state.reads.query(query, client=bytes(32), client_name="north/portal")

    def _compare_memory(self) -> None:
        seq = self._executor.last_executed
        state = self._executor.state
        if self._is_curious():
            self._read(b'["exhaust",{}]')
        require(state.timers.due_ns == self._period.batches[seq].due_ns, "same due time", seq)
        if seq in self._period.checkpoints:
            expected = self._period.checkpoints[seq].status
            require(status_of(state) == expected, "same status", seq, status_of(state), expected)

    # --- other states

    def _stray(self) -> None:
        """Occasionally leave the sequence of batches, also between two checkpoints."""
        chance = self._chance
        seq = self._executor.last_executed
        earlier = [each for each in self._period.checkpoints if each <= seq][-3:]
        later = [each for each in self._period.checkpoints if each > seq][:4]
        (move,) = chance.choices(["", "skip", "rollback", "restart"], [90, 6, 2.5, 1.5])
        targets = later if move == "skip" else earlier
        if not move or not targets:
            return
        target = chance.choice(targets)
        release = self._executor.state.in_force.approved_code
        if move == "restart":
            self._restart(target, self._period.checkpoints[target].blocks)
        else:
            self._fetch(target)
        is_switch = release != self._executor.state.in_force.approved_code
        self._seen[f"follower: {move} across a switch" if is_switch else f"follower: {move}"] += 1
        if chance.random() < 0.7:
            self._compare_memory()

    def _restart(self, seq: int, blocks: list[bytes]) -> None:
        state = ReplicatedState(self._newest())
        self._executor: SwitchingExecutor = SwitchingExecutor(self._period.config, state, self._services)
        if blocks:
            state.checkpoints.restore(seq, blocks)
            self._executor.adopt(seq)
        else:
            self._executor.found()

    def _fetch(self, seq: int) -> None:
        root, blocks, _ = self._period.checkpoints[seq]
        peer = Snapshot.from_export(Blocks(), blocks)
        fetch = self._executor.state.fetch
        if seq > self._executor.last_executed:
            fetch.begin_sync(seq, root)
        else:
            fetch.begin_repair(seq, root)
        while not fetch.sync_complete():
            for name in list(fetch.missing_nodes(64, 1 << 24)):
                require(fetch.accept_node(name, answer_for(peer, name) or b""), "state transfer", name)
        fetch.finish_sync()
        self._executor.adopt(seq)


class OtherProcess(ProcessPoolExecutor):
    """A process for followers, which shares neither the hash seed nor any class or cache with this one."""

    def __init__(self) -> None:
        super().__init__(1, get_context("spawn"))
        hash_seed = "2" if os.environ.get("PYTHONHASHSEED") == "1" else "1"
        with patch.dict(os.environ, PYTHONHASHSEED=hash_seed):
            self.cpu_s()  # the first task starts the process

    def cpu_s(self) -> float:
        return self.submit(time.process_time).result()

    def follow(self, seed: int, history: list[Period]) -> Counter[str]:
        """Return what the follower has reached.  Raises Violation."""
        return self.submit(_follow, seed, history).result()


def _follow(seed: int, history: list[Period]) -> Counter[str]:
    chance = Random(seed)
    seen = Counter[str]()
    Follower(Plan(chance), chance, seen).follow(history)
    return seen
