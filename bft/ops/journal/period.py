"""The part of a restore or a replay that runs the service's code, in a child process that imports one release."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from traceback import extract_tb
from typing import Final, NamedTuple

from bft.common.config import ClusterConfig
from bft.common.config.cluster import KEY_VALUE
from bft.common.proofs.epochs import Epochs
from bft.common.proofs.member_keys import CertifiedMemberKeys
from bft.errors import ConfigurationError, Outdated
from bft.execution.executor import BatchExecutor
from bft.execution.paused import Paused
from bft.execution.replicated_state import ReplicatedState
from bft.execution.service_calls import Layout, layout_of, require_layout
from bft.governance.revocations import Revocations
from bft.governance.versions import UnknownVersion, Versions
from bft.ops.journal.releases import StatedReleases
from bft.protocol.contract.state_machine import StateMachine
from bft.protocol.messages import Batch, Digest, Seq
from bft.protocol.rules.versions import NEWEST
from bft.storage.block_file import ScratchBlocks
from bft_crypto.merkle import Edge


class Reached(NamedTuple):
    """The facts about the state after the last batch that the parent process needs before the next one."""

    entry: bytes  # the batch's journal entry
    stated: StatedReleases
    root: Digest | None  # None unless a checkpoint was taken
    is_at_end_of_epoch: bool


class Period:
    """Executes consecutive batches with one service, beginning in the epoch of `config`.

    Begin with `open` or `resume`, and end with `pause` or `finish`.  All methods may raise BftError.
    """

    def __init__(self, service: StateMachine, epochs: Epochs, config: ClusterConfig, blocks: ScratchBlocks) -> None:
        self._epochs: Final = epochs
        self._config = config
        self._blocks: Final = blocks
        self._bug: BaseException | None = None  # the first exception that the service raised in the last batch
        self._journal_before = Edge()
        self._entry = b""
        self._record = b""
        self._state: Final = ReplicatedState(service)
        if config.service != KEY_VALUE:  # `execute` checks the service's version, because other code may follow
            self._state.release.known_versions = Versions(NEWEST, sys.maxsize)
        self._state.calls.on_bug = self._on_bug
        self._state.checkpoints.keep_blocks_in(blocks.store)
        self._executor = self._new_executor()

    def open(self, seq: Seq, name: bytes | None) -> Reached:
        """Begin at checkpoint `seq`, given the name of its snapshot or None for the empty state of a new cluster."""
        config = self._config
        with self._needing_newer_code(after=seq):
            if name is None:
                self._state.set_policy(config.policy)
                Revocations(CertifiedMemberKeys(config), self._state.records).inherit_all(config.revocations)
                self._state.set_initial_versions(config.versions, config.release)
            else:
                self._state.checkpoints.open(seq, name)
            self._executor.adopt(seq)
        return self._reached()

    def resume(self, paused: Paused, layout: Layout) -> None:
        """Begin where the previous period has paused."""
        try:
            require_layout(self._state.calls.service, layout)
        except ValueError as error:
            raise ConfigurationError(f"could not execute the batches after {paused.seq}: {error}") from error
        self._executor.resume(paused)

    def execute(self, batch: Batch) -> Reached:
        self._bug = None
        seq = self._executor.last_executed + 1
        with self._needing_newer_code(after=seq - 1):
            if not self.known_versions().includes(self._state.in_force.versions):
                raise UnknownVersion(self._state.in_force.versions, self.known_versions())
        with self._needing_newer_code(after=seq):
            config = self._epochs.config_at(seq)
            if config.epoch != self._config.epoch:
                self._config = config
                self._executor = self._new_executor()
                self._executor.adopt(seq - 1)
            self._executor.execute(batch)
        if seq % config.parameters.checkpoint_interval == 0:
            self._executor.checkpoint()
            self._state.checkpoints.release_below(seq)
        return self._reached()

    def pause(self) -> tuple[Paused, Layout]:
        """Hand over the blocks, and return the arguments for the next period's `resume`."""
        paused = self._executor.pause()
        self._blocks.hand_over()
        return paused, layout_of(self._state.calls.service)

    def finish(self) -> bytes | None:
        """Hand over the blocks, and return the name of a snapshot of the state, or None if it is the empty state."""
        seq = self._executor.last_executed
        if seq > 0 and self._state.checkpoints.snapshot_at(seq) is None:
            self._executor.checkpoint()
        snapshot = self._state.checkpoints.snapshot_at(seq)
        self._blocks.hand_over()
        return None if snapshot is None else snapshot.name

    def known_versions(self) -> Versions:
        return Versions(NEWEST, int(self._state.calls.service.version))  # it may be a member of the service's enum

    def journal_root(self) -> Digest:
        return self._journal_before.extended(self._entry).root

    def last_record(self) -> bytes:
        return self._record

    def describe_bug(self) -> str:
        if self._bug is None:
            return ""
        frames = extract_tb(self._bug.__traceback__)
        return repr(self._bug) + "".join([f", in line {each.lineno} of {each.filename}" for each in frames[-1:]])

    def _reached(self) -> Reached:
        seq = self._executor.last_executed
        epoch_end = self._executor.epoch_end
        return Reached(
            entry=self._entry,
            stated=StatedReleases.of(self._state.in_force),
            root=self._state.checkpoints.root_at(seq),
            is_at_end_of_epoch=epoch_end is not None and seq >= epoch_end,
        )

    def _new_executor(self) -> BatchExecutor:
        executor = BatchExecutor(self._config.parameters, CertifiedMemberKeys(self._config), self._state)
        executor.answers_queries = False
        executor.journal.on_entry = self._on_entry
        return executor

    def _on_entry(self, before: Edge, entry: bytes, record: bytes) -> None:
        self._journal_before = before
        self._entry = entry
        self._record = record

    def _on_bug(self, bug: BaseException) -> None:
        self._bug = self._bug or bug

    @contextmanager
    def _needing_newer_code(self, *, after: Seq) -> Iterator[None]:
        try:
            yield
        except UnknownVersion as error:
            raise Outdated(
                f"the batches after {after} require version {error.agreed}, but this machine only supports "
                f"{self.known_versions()}; install a newer version of bft or of the service"
            ) from error
        except ValueError as error:
            raise Outdated(f"{error}; use the version of bft that the replicas ran") from error
