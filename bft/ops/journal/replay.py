"""Re-executes an archive, which detects a false result even if all replicas colluded.

A journal entry commits to the batch, every result, every event and, after a checkpoint, the state root.  It is
therefore enough to check that the clients signed their requests, and that executing them produces exactly the same
entry.  The journal records are only used to explain what differs.
"""

import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from itertools import zip_longest
from pathlib import Path
from typing import Final, NamedTuple, cast

from bft.common.codec import MessageType, encode_body
from bft.common.config import ClusterConfig
from bft.common.config.cluster import KEY_VALUE
from bft.common.escaping import plain
from bft.common.proofs.journal import JournalBatch
from bft.common.proofs.journal_operations import JournalOperation, operations_of, timer_events_of
from bft.common.quantities import time_text
from bft.errors import BftError, ExitCode, InvalidArgument, VerificationFailed
from bft.governance.versions import Versions
from bft.journal.entries import JournalEntry
from bft.journal.tree import edge_in
from bft.ops.evidence_file import open_evidence
from bft.ops.journal.archive.files import without
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.descriptions import describe, event_line, operation_lines
from bft.ops.journal.reexecution import Reexecution
from bft.ops.journal.release_choice import Code, ReleaseChoice, ReleasePeriod
from bft.ops.journal.releases import ReleaseHistory, StatedReleases, history_of
from bft.ops.journal.restored_state import first_difference
from bft.protocol.messages import Batch, Outcome, ReplyStatus, Seq
from bft.releases.runtime import Runtime, runtime_of
from bft.state.blocks import Blocks
from bft.state.snapshot import Snapshot
from bft.storage import backup as backups
from bft.storage.backup import StoredBatch
from bft.storage.block_file import scratch_blocks
from bft_crypto.verifier import verify

_KEY_SHOWN: Final = 120  # bytes


class JournalDiffers(BftError):
    """Executing the batches does not reproduce the journal that the replicas signed.

    All batches before `seq` are correct.
    """

    exit_code = ExitCode.DIVERGED

    def __init__(self, text: str, seq: Seq, details: list[str]) -> None:
        super().__init__(text)
        self.seq = seq
        self.details = details  #: human-readable lines, already escaped


class MissingBatches(BftError):
    """Batches that have to be executed are missing from the archive."""

    exit_code = ExitCode.GAP


class Replayed(NamedTuple):
    """The result of a replay that found no difference."""

    first: Seq  #: the checkpoint at which the replay began
    last: Seq
    time_ns: int  #: the time of the last batch
    requests: int
    compared: Seq  #: the last checkpoint whose root is in the archive, or `first` if there is no later one
    runtime: Runtime | None  #: None for the built-in service
    in_force: Versions  #: the versions in force after the last batch
    known: Versions  #: the versions that the code supports
    periods: tuple[ReleasePeriod, ...] = ()  #: which code executed which batches; empty for the built-in service
    fingerprint: str = ""  #: the fingerprint of the cluster's original cluster.toml
    began_with: Path | None = None  #: the file with the initial state, or None for the empty state
    from_backups: int = 0  #: how many of the last batches came from backups, and so have no recorded results
    prepared: int = 0  #: how many of those are not known to have committed
    archive: Path | None = None
    archived: Seq = 0  #: the archive's last batch


@contextmanager
def replaying(
    archive: Archive,
    backup: Path | None,
    genesis: Path | None,
    code: Code,
    progress: Callable[[int, int], None],
    cluster: str = "",
) -> Iterator[Replay]:
    """Set up a replay that has not executed anything yet, keeping its state in TMPDIR.  Raises BftError.

    `cluster` selects the entries of `code.named`.
    """
    with scratch_blocks(Path(tempfile.gettempdir())) as blocks:
        first, base = _beginning(archive, blocks, backup, genesis)
        config = archive.epochs.config_at(first + 1)
        history = ReleaseHistory() if config.service == KEY_VALUE else history_of(archive)
        choice = ReleaseChoice(config, code, history, first, StatedReleases.read(base, config), cluster=cluster)
        with closing(Reexecution(archive.epochs, blocks, base, first, choice)) as run:
            yield Replay(archive, run, backup or genesis, progress)


class Replay:
    """Executes and checks the batches of one cluster.  Methods may raise JournalDiffers or another BftError."""

    def __init__(
        self,
        archive: Archive,
        run: Reexecution,
        began_with: Path | None,
        progress: Callable[[int, int], None],
    ) -> None:
        self.run: Final = run
        self._archive = archive
        self._began_with = began_with
        self._progress = progress
        self._requests = 0
        self._compared = run.first
        self._time_ns = 0
        self._from_backups = 0
        self._prepared = 0

    def require_batches(self, last: Seq) -> None:
        """Raise MissingBatches if the archive has a gap between the current batch and `last`."""
        first = self.run.seq + 1
        gaps = without([range(first, last + 1)], self._archive.ranges)
        if gaps:
            until = f"--until {gaps[0].start - 1}, or " if gaps[0].start > first else ""
            raise MissingBatches(
                f"the archive is missing batches {gaps[0][0]} to {gaps[0][-1]}; sync it from a replica that has them, "
                f"or pass {until}--backup with a checkpoint at batch {gaps[0][-1]} or later"
            )

    def advance(self, seq: Seq, last: Seq) -> None:
        """Execute the archive's batches up to `seq`.  `last` is used only for reporting progress."""
        run = self.run
        for batch in self._archive.batches(run.seq + 1, seq):
            execute_checked(run, batch)
            self._requests += len(batch.batch.requests)
            self._time_ns = batch.entry.time_ns
            if batch.entry.state:
                self._compared = batch.entry.seq - 1
            self._progress(run.seq - run.first, last - run.first)

    def execute_stored(self, stored: StoredBatch) -> None:
        """Execute the next batch from a backup, which has no results to compare."""
        batch = load_signed(stored)
        self.run.execute(batch)
        self._requests += len(batch.requests)
        self._time_ns = batch.time_ns
        self._from_backups += 1
        if not stored.is_committed:
            self._prepared += 1

    def compare_with(self, backup: Path, last: Seq) -> None:
        """Advance to the checkpoint of a backup, and check that the two states are equal."""
        found = backups.verify(backup, self._archive.epochs)
        seq = found.certificate.seq
        if found.root is None:
            raise InvalidArgument(f"{backup} contains batches but no state to compare; specify another backup")
        if seq <= self.run.first:
            raise InvalidArgument(
                f"{backup} contains checkpoint {seq}, but the replay begins after that; specify a later backup"
            )
        if seq > last:
            raise MissingBatches(
                f"{backup} contains checkpoint {seq}, but the archive or --until ends with batch {last}; sync the "
                "archive"
            )
        self.advance(seq, last)
        if self.run.reached.root is None:
            raise VerificationFailed(f"{backup} contains a state after batch {seq}, where no checkpoint is taken")
        if self.run.reached.root != found.root:
            own = cast("Snapshot", self.run.finish())
            with scratch_blocks(Path(tempfile.gettempdir())) as blocks:
                raise self.differs_from(f"the state in {backup}", first_difference(own, found.load(blocks)))
        self._compared = seq

    def differs_from(self, what: str, key: bytes | None) -> JournalDiffers:
        """Return the error for a state, described by `what`, that differs at `key` from the replayed state."""
        run = self.run
        details = [f"the first difference is under the key {key[:_KEY_SHOWN]!r} of the state's tree"] if key else []
        if self._compared > run.first:
            details.append(f"the states were equal at checkpoint {self._compared}")
        first = min(self._compared + 1, run.seq)
        details += _about_code(run, run.reached.stated, first)
        text = f"{what} does not follow from the journal up to batch {run.seq}"
        return JournalDiffers(text, first, details)

    def result(self) -> Replayed:
        run = self.run
        return Replayed(
            first=run.first,
            last=run.seq,
            time_ns=self._time_ns,
            requests=self._requests,
            compared=self._compared,
            runtime=runtime_of(run.release),
            in_force=run.reached.stated.versions,
            known=run.known_versions,
            periods=tuple(run.choice.periods),
            fingerprint=self._archive.epochs.configs[0].fingerprint,
            began_with=self._began_with,
            from_backups=self._from_backups,
            prepared=self._prepared,
            archive=self._archive.path,
            archived=self._archive.size,
        )


def _beginning(
    archive: Archive, blocks: Blocks, backup: Path | None, genesis: Path | None
) -> tuple[Seq, Snapshot | None]:
    if backup is not None:
        found = backups.verify(backup, archive.epochs)
        if found.root is None:
            raise InvalidArgument(f"{backup} contains batches but no state; specify another backup, or omit the option")
        state = found.load(blocks)
        require_same_journal(archive, found.certificate.seq, state)
        return found.certificate.seq, state
    if genesis is None and archive.epochs.configs[0].genesis_root is None:
        return 0, None
    return 0, load_genesis(archive, genesis, blocks)


def load_genesis(archive: Archive, genesis: Path | None, blocks: Blocks) -> Snapshot:
    """Load and verify the initial state of a restored cluster.  Raises BftError."""
    root = archive.epochs.configs[0].genesis_root
    if root is None:
        raise InvalidArgument(
            f"the cluster of {archive.path} was not restored and began with an empty state, so --genesis and --earlier "
            "do not apply"
        )
    if genesis is None:
        raise InvalidArgument(
            f"the cluster of {archive.path} began with a restored state; pass --genesis with the file `genesis` from "
            "a replica's directory, or pass --backup"
        )
    try:
        state = Snapshot.from_export(blocks, backups.read_genesis(genesis))
    except ValueError as error:
        raise VerificationFailed(f"{genesis}: the file is damaged: {error}; copy it again") from error
    if state.root != root:
        raise VerificationFailed(
            f"{genesis} does not match the genesis_root in the cluster.toml of {archive.path}; copy the file again"
        )
    return state


def require_same_journal(archive: Archive, seq: Seq, state: Snapshot) -> None:
    """Raise VerificationFailed if the archive's journal or state at `seq` differs from what a backup certifies."""
    has_last, has_next = [any(each in kept for kept in archive.ranges) for each in (seq, seq + 1)]
    if (has_last or has_next) and archive.root_at(seq) != edge_in(state).root:
        difference = "journals up to"
    elif has_next and archive.entry(seq + 1).state != state.root:
        difference = "states after"
    else:
        return
    raise VerificationFailed(
        f"the backup and the archive have different {difference} batch {seq}: more than f replicas have signed two "
        "histories, or their keys were stolen; keep both as proof"
    )


# --- one batch


def execute_checked(run: Reexecution, recorded: JournalBatch) -> None:
    """Execute the next batch.  Raise JournalDiffers unless it is properly signed and reproduces the archive's entry."""
    entry = recorded.entry
    config = run.epochs.config_at(run.seq + 1)
    where = f"batch {entry.seq}, of {time_text(entry.time_ns)}"
    if not run.can_go_on:
        text = f"the replicas of epoch {config.epoch} signed {where}, although their epoch had ended"
        raise JournalDiffers(text, entry.seq, [])
    if forged := list(_forgeries(recorded.batch, config, recorded)):
        raise JournalDiffers(f"the replicas executed a forgery in {where}", entry.seq, forged)
    stated = run.reached.stated
    leaf = run.execute(recorded.batch)
    if leaf != entry.encode():
        recomputed = run.last_batch()
        if entry.state != recomputed.entry.state and recomputed.entry.state and entry.seq > run.first + 1:
            roots = entry.state, recomputed.entry.state
            raise _state_differs(run, entry.seq - 1, roots, stated)
        details = [
            *_first_difference(recorded, recomputed, config),
            *_about_bug(run),
            *_about_code(run, stated, entry.seq),
        ]
        raise JournalDiffers(f"the replay differs from the journal in {where}", entry.seq, details)
    if run.misses_certified_state:
        certified = run.epochs.config_at(run.seq + 1).parameters.begins.root
        raise _state_differs(run, run.seq, (certified, run.reached.root or b""), stated)


def load_signed(stored: StoredBatch) -> Batch:
    """Read a batch from a backup.  Raises JournalDiffers if it contains a request that its client did not sign."""
    batch = stored.load()
    if forged := list(_forgeries(batch, stored.config)):
        text = f"the replicas ordered a forgery in batch {stored.seq} of {stored.path}: {forged[0]}"
        raise JournalDiffers(f"{text}; pass --until {stored.seq - 1} to stop before it", stored.seq, [])
    return batch


def _forgeries(batch: Batch, config: ClusterConfig, recorded: JournalBatch | None = None) -> Iterator[str]:
    """Describe the forgeries in a batch.

    Requests that were not executed are checked too, because a correct replica never votes for a batch with a forgery.
    """
    domain = config.domain  # a client signs a waiting request again when an epoch begins
    for place, signed in enumerate(batch.requests):
        key = signed.message.client
        if not verify(key, domain.signing_input(MessageType.REQUEST, signed.payload), signed.signature):
            yield f"request {place} is not signed for epoch {config.epoch} by its client's key {key.hex()}"
            if recorded is not None:
                yield from [_line("recorded", done, config) for done in _operations(recorded, place)[:1]]
            return
    for evidence in batch.evidence:
        try:
            open_evidence(encode_body(evidence)[1], config)
        except VerificationFailed as error:
            yield f"the evidence against replica {evidence.accused} is invalid: {error}"


def _state_differs(run: Reexecution, seq: Seq, roots: tuple[bytes, bytes], stated: StatedReleases) -> JournalDiffers:
    first = max(run.first, seq - run.config.parameters.checkpoint_interval) + 1
    details = [
        f"recorded    root {roots[0].hex() or 'none'}",
        f"recomputed  root {roots[1].hex() or 'none'}",
        f"all results and events are equal; `bft journal show --since {first} --until {seq}` lists the operations",
        *_about_code(run, stated, first),
    ]
    text = f"the replay differs from the journal in the state, which diverged in the batches {first} to {seq}"
    return JournalDiffers(text, min(first, run.seq), details)


def _first_difference(recorded: JournalBatch, recomputed: JournalBatch, config: ClusterConfig) -> list[str]:
    both = {"recorded": recorded, "recomputed": recomputed}
    for events in zip_longest(*map(timer_events_of, both.values())):
        if events[0] != events[1]:
            lines = [event_line(event) if event else "no event" for event in events]
            return [
                "the events of the service's timers:",
                *[f"{side:12}{line}" for side, line in zip(both, lines, strict=True)],
            ]
    for place in range(len(recorded.batch.requests)):
        is_same_outcome = recorded.outcomes[place] == recomputed.outcomes[place]
        if is_same_outcome and _emitted(recorded, place) == _emitted(recomputed, place):
            continue
        for pair in zip_longest(*[_operations(batch, place) for batch in both.values()]):
            if pair[0] != pair[1]:
                return [f"request {place}, operation {(pair[0] or pair[1]).position}:"] + [
                    line
                    for (side, batch), done in zip(both.items(), pair, strict=True)
                    for line in _side(side, done, batch.outcomes[place], config)
                ]
        return [f"request {place}:", *[f"{side:12}{_fate(batch.outcomes[place])}" for side, batch in both.items()]]
    fields = zip(JournalEntry._fields, recorded.entry, recomputed.entry, strict=True)
    return [f"the results are equal, but not the entry's {', '.join([name for name, a, b in fields if a != b])}"]


def _emitted(batch: JournalBatch, place: int) -> list[bytes]:
    return [event.leaf for event in batch.events if event.request == place]


def _operations(batch: JournalBatch, place: int) -> list[JournalOperation]:
    """Return a request's operations.  An unreadable result gives an empty list, which then shows as a difference."""
    try:
        return [done for done in operations_of(batch) if done.place == place]
    except VerificationFailed:
        return []


def _side(
    side: str, done: JournalOperation | None, outcome: Outcome | bytes | None, config: ClusterConfig
) -> list[str]:
    if done is None:
        return [f"{side:12}{_fate(outcome)}"]
    return [_line(side, done, config), *[f"{'':14}{event_line(event)}" for event in done.events]]


def _line(side: str, done: JournalOperation, config: ClusterConfig) -> str:
    return f"{side:12}{plain(done.client)}  {next(operation_lines(done, describe(done, config)))}"


def _fate(outcome: Outcome | bytes | None) -> str:
    if not isinstance(outcome, Outcome):
        return "left out" if outcome is None else f"answered as before, with the outcome {outcome.hex()[:16]}"
    if outcome.status is ReplyStatus.EXECUTED:
        return f"executed with {len(outcome.results)} results"
    return f"not executed: {outcome.status.name.lower().replace('_', ' ')}"


def _about_bug(run: Reexecution) -> list[str]:
    """Describe the exception that the service raised, because the result only says that the service failed."""
    bug = run.describe_bug()
    return [plain(f"in this batch the service raised {bug}")] if bug else []


def _about_code(run: Reexecution, stated: StatedReleases, seq: Seq) -> list[str]:
    """List the possible causes of a difference that began in batch `seq`, under `stated`.

    Only the built-in service is known to give the same results on every machine, so only then are faulty replicas the
    sole explanation.
    """
    runtime = runtime_of(run.release)
    if runtime is None:
        return ["the replay ran the built-in service, so more than f replicas were faulty"]
    ran = f"the replay ran {run.choice.service}, the code {runtime.code} on {runtime.python}"
    if stated.in_force == runtime.code:
        ran += ", which is the approved release"
    else:
        ran += f", but the approved release was {stated.in_force or 'none'}"
    # A replica that restarts with other code executes with it from its last checkpoint on.
    interval = run.config.parameters.checkpoint_interval
    restarted_at = max(run.first, (seq - 1) // interval * interval) + 1
    causes = [
        f"the replicas ran other code: {run.choice.advice(restarted_at, stated)}",
        "this machine has a different Python, or different versions of the service's libraries, than the replicas had",
        "the service is not deterministic",
        "if none of these applies, more than f replicas were faulty",
    ]
    return [ran, "possible causes:", *[f"- {cause}" for cause in causes]]
