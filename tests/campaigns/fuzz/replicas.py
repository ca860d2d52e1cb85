"""The reference: a real replicated state that executes every batch, and records its history for the followers."""

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, cast

from bft.common.codec.signer import KeySigner
from bft.consensus.ports import BatchOutcomes
from bft.errors import BftError
from bft.execution.replicated_state import ReplicatedState
from bft.governance.versions import Versions
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.release_choice import NamedCode, Standing
from bft.ops.restore.earlier_clusters import replay_journal
from bft.protocol.messages import Batch, Request, RequestKind
from tests.campaigns.fuzz.followers import (
    Checkpoint,
    Executed,
    Period,
    SwitchingExecutor,
    due_work,
    effects_of,
    status_of,
)
from tests.campaigns.fuzz.model import Violation, require
from tests.campaigns.fuzz.services import RELEASES, SERVICE, Plan
from tests.helpers.execution.certified_batches import CONFIG
from tests.helpers.execution.checkpoints import blocks_at, restored_blocks
from tests.helpers.execution.consortium import certificate, key_of
from tests.helpers.execution.journaled import INTERVAL, Journaled
from tests.helpers.execution.retired_keys import certified


class Replicas(Journaled):
    def __init__(self, plan: Plan, chance: Random) -> None:
        first = plan.releases[1].digest
        limits = replace(CONFIG.parameters, result_bytes_max=chance.choice([4096, 1 << 17]))
        config = replace(
            CONFIG, service=SERVICE, versions=Versions(plan.execution, 1), release=first, parameters=limits
        )
        self._plan = plan
        self._since_checkpoint = NamedCode(first, 1)  # the release that executed the batch after the last checkpoint
        self._named: set[NamedCode] = set()
        super().__init__(config, plan.services[RELEASES[-1]])
        self.lead_ns = 10**12  # how far the primary's wall clock is ahead of the agreed clock
        self.is_restored = False
        self.observe: Callable[[Batch], BatchOutcomes] = lambda batch: self.executor.execute(batch)  # noqa: PLW0108
        self.history = [Period(config, 0, [], {}, {})]
        cast("SwitchingExecutor", self.executor).found()

    def _executor(self, state: ReplicatedState) -> SwitchingExecutor:
        executor = SwitchingExecutor(self.config, state, self._plan.by_digest)
        executor.journal.on_entry = lambda *written: self.written.append(written)
        return executor

    def execute(self, *requests, evidence=()):
        if self.seq % INTERVAL == 0:
            self._since_checkpoint = NamedCode(self.state.in_force.approved_code, self.seq + 1)
        self.now_ns += 1
        batch = Batch(self.now_ns + self.lead_ns, requests, evidence, self.now_ns)
        with due_work() as works:
            executed = self.observe(batch)
        self.history[-1].batches[self.seq] = Executed(batch, effects_of(executed, works), self.state.timers.due_ns)
        if self.seq % INTERVAL == 0:
            self._take_checkpoint()
        return executed

    def read(self, query: bytes, client: str) -> bytes:
        return self.state.reads.query(query, client=key_of(client).public.raw, client_name=client)

    def _take_checkpoint(self) -> None:
        root = self.executor.checkpoint()
        self.checkpoints[self.seq] = certified(self.config, root, 3, self.seq), []
        self.state.checkpoints.release_below(self.seq)
        self.history[-1].checkpoints[self.seq] = Checkpoint(
            root, blocks_at(self.state, self.seq), status_of(self.state)
        )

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
        self.history.append(Period(self.config, self.seq, blocks, {}, {}))

    def restore(self) -> None:
        """Continue as a new cluster from a backup.  Its journal is not archived."""
        blocks = restored_blocks(blocks_at(self.state, self.until_checkpoint()), now_ns=self.now_ns)
        self.config = self.epochs.configs[0]
        self.executor = self._loaded(0, blocks)
        self.history.append(Period(self.config, 0, blocks, {}, {}))
        self.sessions.clear()
        self.checkpoints.clear()
        self.is_restored = True

    def deny_early_run(self) -> None:
        """Tell the auditor that the release in force ran after the last checkpoint, whatever the replicas state."""
        self._named.add(self._since_checkpoint)

    def audit(self) -> None:
        """Replay the archive as an auditor does.  At most one replica has lied, so nobody may be accused."""
        with TemporaryDirectory() as name:
            folder = Path(name)
            for release in self._plan.releases.values():
                (folder / f"{release.digest}.zip").write_bytes(release.as_zip())
            archive = Archive.open(self.archive(folder / "archive"), self.epochs)
            try:
                replayed: Any = replay_journal(archive, releases=folder, named=[*self._named])[-1]
            except BftError as error:
                raise Violation("replay", f"{error} {getattr(error, 'details', '')}") from error
        require("GENERATED_IMPORTS" not in os.environ, "replay", "the auditor's own process has imported a release")
        for period in replayed.periods:
            require(period.standing is Standing.IN_FORCE, "replay", period.describe())
