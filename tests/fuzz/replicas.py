"""Real replicated states that execute the same batches and must agree, although they differ in every permitted way.

The *reference* runs the last release and never restarts. A *follower* runs an earlier release for as long as it can,
performs dry runs, answers fast reads, and occasionally restarts or fetches the state.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

from bft.codec.signer import KeySigner
from bft.core.ports import BatchOutcomes
from bft.errors import BftError
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.governance.versions import Versions
from bft.node.member_keys import CertifiedMemberKeys
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.release_choice import Standing
from bft.ops.journal.replay import replay_archive
from bft.protocol.messages import Batch, Request, RequestKind
from bft.service import Context, Service
from tests.checkpoints import blocks_at, restored_blocks
from tests.fuzz.model import Violation, require
from tests.fuzz.services import SERVICE, Plan
from tests.fuzz.shapes import VERSIONS
from tests.unit.governance.consortium import certificate, key_of
from tests.unit.governance.retired_keys import certified
from tests.unit.ops.journaled import INTERVAL, Journaled
from tests.unit.storage.certified_batches import CONFIG


@contextmanager
def _due_work() -> Iterator[list[int]]:
    """Collect the work of each timer and slice.  A difference would reach the state only near a limit."""
    works: list[int] = []
    on_due = Service.on_due

    def metered(service: Service, ctx: Context) -> None:
        on_due(service, ctx)
        works.append(ctx.store.work)

    with patch.object(Service, "on_due", metered):
        yield works


class Replicas(Journaled):
    def __init__(self, plan: Plan, execution: int, chance: Random) -> None:
        first = plan.releases[1].digest
        limits = replace(CONFIG.parameters, result_bytes_max=chance.choice([4096, 1 << 17]))
        config = replace(CONFIG, service=SERVICE, versions=Versions(execution, 1), release=first, parameters=limits)
        super().__init__(config, plan.classes[VERSIONS[-1]])
        self._plan = plan
        self._chance = chance
        self.lead_ns = 10**12  # how far the primary's wall clock is ahead of the agreed clock
        self.is_restored = False
        self.observe: Callable[[Batch], BatchOutcomes] = lambda batch: self.executor.execute(batch)  # noqa: PLW0108
        self.state.set_initial_versions(config.versions, first)
        self.followers = [self._new_executor(self._new_state(release)) for release in VERSIONS[:2]]
        for follower in self.followers:
            follower.state.set_policy(config.policy)
            follower.state.set_initial_versions(config.versions, first)

    def _new_state(self, release: int) -> ReplicatedState:
        return ReplicatedState(self._plan.classes[release]())

    def _new_executor(self, state: ReplicatedState) -> BatchExecutor:
        return BatchExecutor(self.config.parameters, CertifiedMemberKeys(self.config), state)

    def execute(self, *requests, evidence=()):
        self.now_ns += 1
        batch = Batch(self.now_ns + self.lead_ns, requests, evidence, self.now_ns)
        with _due_work() as expected_work:
            expected = self.observe(batch)
        for follower in self.followers:
            with _due_work() as work:
                self._follow(follower, batch, expected)
            require(work == expected_work, "same work", "of timers and migrations", work, expected_work)
        if self.seq % INTERVAL == 0:
            self._take_checkpoint()
        return expected

    def _follow(self, follower: BatchExecutor, batch: Batch, expected: BatchOutcomes) -> None:
        state = follower.state
        who = f"release {state.calls.service.version} under {state.in_force.versions} in batch {self.seq}:"
        if self._chance.random() < 0.5:
            for request in batch.requests[:1]:
                state.reads.query(request.message.operations[0], client=bytes(32), client_name="east/ada")
                follower.estimate_disk_cost(request)
            predicted = follower.dry_run(batch)
            require(predicted == expected.outcomes[: len(predicted)], "dry run", who, predicted, expected.outcomes)
        found = follower.execute(batch)
        require(found.outcomes == expected.outcomes, "same results", who, found.outcomes, expected.outcomes)
        if follower.may_execute:  # otherwise it answers no queries
            require(found.answers == expected.answers, "same answers", who, found.answers, expected.answers)
        surpluses = expected.surpluses[: len(found.surpluses)]
        require(found.surpluses == surpluses, "same work", who, found.surpluses, surpluses, expected.outcomes)
        version = state.in_force.versions.service
        is_approved = state.in_force.own.code in self.state.in_force.approved_codes
        require(follower.may_execute == (is_approved and version <= state.calls.service.version), "approval", who)
        if state.calls.service.version < version:
            self._install(state, version)
        if self._chance.random() < 0.2:  # a fast read must leave nothing behind, not even its work
            state.reads.query(b'["exhaust",{}]', client=bytes(32), client_name="east/ada")
        is_same = state.timers.due_ns == self.state.timers.due_ns
        require(is_same or not follower.may_execute, "same due time", who)

    def _install(self, state: ReplicatedState, release: int) -> None:
        state.calls.service = self._plan.classes[release]()
        state.in_force.known_versions = state.in_force.known_versions._replace(service=release)
        state.timers.on_state_changed()

    def _take_checkpoint(self) -> None:
        root = self.executor.checkpoint()
        self.checkpoints[self.seq] = certified(self.config, root, 3, self.seq), []
        self.state.checkpoints.release_below(self.seq)
        for number, follower in enumerate(self.followers):
            require(follower.checkpoint() == root, "same root", f"follower {number} at checkpoint {self.seq}")
            if self._chance.random() < 0.3:
                self.followers[number] = self._restarted(follower, self.seq, blocks_at(follower.state, self.seq))
            elif self._chance.random() < 0.3:
                self._fetch_state(follower, root)

    def _restarted(self, follower: BatchExecutor, seq: int, blocks: list[bytes]) -> BatchExecutor:
        state = self._new_state(follower.state.calls.service.version)
        state.checkpoints.restore(seq, blocks)
        executor = self._new_executor(state)
        executor.adopt(seq)
        return executor

    def _fetch_state(self, follower: BatchExecutor, root: bytes) -> None:
        """The follower first reverts to an earlier state, so that its memory is as stale as a lagging replica's."""
        checkpoints = follower.state.checkpoints
        held = [seq for seq in range(INTERVAL, self.seq + 1, INTERVAL) if checkpoints.snapshot_at(seq)]
        earlier = self._chance.choice(held)
        checkpoints.restore(earlier, blocks_at(follower.state, earlier))
        follower.adopt(earlier)
        follower.due_ns_at(0)
        fetch = follower.state.fetch
        fetch.begin_sync(self.seq, root)
        while not fetch.sync_complete():
            names = list(fetch.missing_nodes(64, 1 << 24))
            nodes = self.state.checkpoints.read_nodes(self.seq, names, 1 << 24) or []
            require(nodes or not names, "state transfer", "the reference does not have the missing nodes")
            for name, block in nodes:
                fetch.accept_node(name, block)
        fetch.finish_sync()
        follower.adopt(self.seq)
        checkpoints.release_below(self.seq)

    def ready(self, proposal, *keys, wall_ns=None):
        return super().ready(proposal, *keys, wall_ns=self.now_ns + self.lead_ns)

    def register(self, name, der=None):
        """A registration carries the wall clock."""
        certificates = (der or certificate(name),)
        request = Request(key_of(name).public.raw, 0, self.now_ns + self.lead_ns, 0, RequestKind.REGISTER, certificates)
        (outcome,) = self.execute(KeySigner(key_of(name), self.config.domain).sign(request)).outcomes
        self.sessions[name] = int.from_bytes(outcome.results[0])
        self._numbers[name] = 0
        return True

    def until_checkpoint(self) -> int:
        while self.seq < (self.executor.epoch_end or 0):
            self.execute()
        return super().until_checkpoint()

    def next_epoch(self) -> None:
        blocks = blocks_at(self.state, self.seq)
        super().next_epoch()
        self.followers = [self._restarted(follower, self.seq, blocks) for follower in self.followers]

    def restore(self) -> None:
        """Continue as a new cluster from a backup.  Its journal is not archived."""
        blocks = restored_blocks(blocks_at(self.state, self.until_checkpoint()), now_ns=self.now_ns)
        self.config = self.epochs.configs[0]
        self.executor = self._loaded(0, blocks)
        self.followers = [self._restarted(follower, 0, blocks) for follower in self.followers]
        self.sessions.clear()
        self.checkpoints.clear()
        self.is_restored = True

    def audit(self) -> None:
        """Replay the archive as an auditor does.  At most one replica has lied, so nobody may be accused."""
        with TemporaryDirectory() as name:
            folder = Path(name)
            for release in self._plan.releases.values():
                (folder / f"{release.digest}.zip").write_bytes(release.as_zip())
            archive = Archive.open(self.archive(folder / "archive"), self.epochs)
            try:
                replayed: Any = replay_archive(archive, releases=folder)
            except BftError as error:
                raise Violation("replay", f"{error} {getattr(error, 'details', '')}") from error
        for period in replayed.periods:
            require(period.standing is Standing.IN_FORCE, "replay", period.describe())
