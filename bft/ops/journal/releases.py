"""Finds the service's releases in an archive, and their history.  This module never executes them."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from bft.config import ClusterConfig
from bft.config.release import Release
from bft.core.quorum import Quorums
from bft.errors import VerificationFailed
from bft.governance.pending_commands import CommandKind, PendingCommand, decode_decision
from bft.governance.releases import Override, Published, ReleaseCommand, subject_of
from bft.governance.versions import UpgradeCommand
from bft.ops.progress import ignore
from bft.proofs.journal import JournalBatch
from bft.proofs.journal_operations import JournalOperation, operations_of
from bft.protocol.messages import RequestKind, Seq
from bft.service.results import Ok, is_ok
from bft.storage.archive import Archive
from bft_crypto import files


class Correction(NamedTuple):
    """An override with an unapproved release, which more than f replicas have declared."""

    code: str
    since: Seq  # the override applies to the batches after this one
    stated_at: Seq


@dataclass
class ReleaseHistory:
    """When each release was approved and published.  The dictionaries are keyed by the releases' digests."""

    approved_at: dict[str, Seq] = field(default_factory=dict)  # 0 if approved at founding or before a restore
    last_approved_at: dict[str, Seq] = field(default_factory=dict)
    published_at: dict[str, Seq] = field(default_factory=dict)
    corrections: list[Correction] = field(default_factory=list)


def overrides_in(batch: JournalBatch, config: ClusterConfig) -> list[tuple[int, Override]]:
    """Return the statements of the batch in which a replica declares an override, each with the replica's number."""
    found = []
    for request in batch.batch.requests:
        subject = subject_of(request.message) if request.message.kind is RequestKind.READY else None
        replica = config.number_of(request.message.client)
        if isinstance(subject, Override) and replica is not None:
            found.append((replica, subject))
    return found


def history_of(archive: Archive, progress: Callable[[int, int], None] = ignore) -> ReleaseHistory:
    """Read the history of releases from the whole archive, skipping damaged batches.  Raises BftError."""
    history = ReleaseHistory()
    if archive.epochs.current.release:
        history.approved_at[archive.epochs.current.release] = 0
    claims: dict[str, dict[bytes, Seq]] = {}  # by release and replica: the batch after which its override applies
    for kept in archive.ranges:
        for batch in archive.read(kept.start, kept.stop - 1):
            if isinstance(batch, range):
                continue
            seq = batch.entry.seq
            config = archive.epochs.config_at(seq)
            for done in _decisions(batch):
                _note_decision(history, done)
            for replica, override in overrides_in(batch, config):
                if any(each.code == override.code for each in history.corrections):
                    continue  # a statement may be ordered more than once
                since = claims.setdefault(override.code, {})
                since[config.replica_keys[replica]] = min(override.since, seq)
                # One of f + 1 replicas is correct, so the latest of their claims is not too early.
                if len(since) == Quorums.of(len(config.replicas)).weak:
                    history.corrections.append(Correction(override.code, max(since.values()), seq))
            progress(seq, archive.size)
    return history


def _decisions(batch: JournalBatch) -> list[JournalOperation]:
    if all(request.message.kind is not RequestKind.PROPOSAL for request in batch.batch.requests):
        return []
    try:
        return [done for done in operations_of(batch) if done.request.kind is RequestKind.PROPOSAL]
    except VerificationFailed:  # a replay reports that as a difference
        return []


def _note_decision(history: ReleaseHistory, done: JournalOperation) -> None:
    if not isinstance(done.result, Ok):
        return
    with suppress(ValueError):
        match decode_decision(done.operation):
            case ["publish", _]:
                published = Published.decode(done.result.value)
                history.published_at.setdefault(published.code, done.seq)
                if published.is_in_force:
                    history.approved_at.setdefault(published.code, 0)
            case ["propose" | "approve" | "second", *_]:
                proposal = PendingCommand.decode(done.result.value)
                if is_ok(proposal.outcome) and proposal.kind is CommandKind.RELEASE:
                    code = ReleaseCommand.decode(proposal.command).code
                    history.approved_at.setdefault(code, done.seq)
                    history.last_approved_at[code] = done.seq
                elif is_ok(proposal.outcome) and proposal.kind is CommandKind.UPGRADE:
                    history.approved_at.setdefault(UpgradeCommand.decode(proposal.command).code, done.seq)
    history.approved_at.pop("", None)  # an upgrade of the built-in service


def extract(archive: Archive, code: str, seq: Seq, folder: Path) -> Path:
    """Extract the release that batch `seq` published to `DIGEST.zip`.  Raises VerificationFailed or OSError."""
    for done in _decisions(next(archive.batches(seq, seq))):
        match decode_decision(done.operation):
            case ["publish", bytes(encoded)]:
                with suppress(ValueError):
                    release = Release.of_published(archive.epochs.current.service, encoded)
                    if release.digest == code:
                        folder.mkdir(parents=True, exist_ok=True)
                        files.replace(folder / f"{code}.zip", release.as_zip(), mode=0o644)
                        return folder / f"{code}.zip"
    raise VerificationFailed(f"the release {code} that batch {seq} published is not a valid Python package")
