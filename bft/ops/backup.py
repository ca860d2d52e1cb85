"""Copies the certified state of a cluster to a file, verifies a backup, and restores a backup as a new cluster."""

import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from bft.client import NotAuthorised, connect
from bft.client.admin import Admin, StateReader, discover
from bft.client.identity import ClientIdentity, identity_directory, load_identity
from bft.codec import encode_body
from bft.config import ClusterConfig
from bft.config.cards import Card
from bft.errors import ConfigurationError, EnvironmentFailure, NoQuorum, Outdated
from bft.execution.replicated_state import restored_state
from bft.ops import founding
from bft.ops.directory import local_epochs
from bft.ops.founding import Genesis, Terms
from bft.ops.progress import TransferProgress, ignore
from bft.ops.provisioning import MemberPlan
from bft.proofs.epochs import Epochs, certificate_in
from bft.protocol.messages import StableCheckpoint
from bft.storage import backup as files
from bft.storage.block_file import scratch_blocks
from bft_crypto.certificates import Role

_NO_LINE: Final = (1 << 63) - 1  # of the audit trail
_CLOCKS_APART_NS: Final = 3600 * 10**9


class SavedBackup(NamedTuple):
    """The checkpoint whose state a backup holds."""

    cluster: str
    seq: int
    root: bytes
    size: int  #: of the file, in bytes


def take_backup(
    directory: Path, out: Path, *, identity: str = "admin", fresh: bool = False, progress: TransferProgress = ignore
) -> SavedBackup:
    """Write the state at the latest stable checkpoint to a new file; with `fresh`, at the next.  Raises BftError."""
    epochs = local_epochs(directory)
    who = load_identity(identity_directory(directory, identity))
    if who.subject.role is not Role.ADMIN:
        raise ConfigurationError(
            f"{identity} is a client: a backup takes an admin certificate, as made by `bft ca issue DIR NAME --admin`"
        )
    if out.exists():
        raise EnvironmentFailure(f"{out} exists and is never overwritten: name another file")
    due = asyncio.run(_advance_to_checkpoint(directory, identity)) if fresh else 0
    epochs = asyncio.run(discover(epochs, who))
    while True:
        try:
            return _copy_state(epochs, who, out, at_least=due, progress=progress)
        except NoQuorum:
            earlier, epochs = epochs, asyncio.run(discover(epochs, who))
            if epochs is earlier:  # otherwise the members changed during the backup
                raise


def _copy_state(
    epochs: Epochs, identity: ClientIdentity, out: Path, *, at_least: int, progress: TransferProgress
) -> SavedBackup:
    config = epochs.current
    with scratch_blocks(out.absolute().parent) as blocks:
        reader = StateReader(config, identity, files.open_certificate, progress, blocks)
        body, state = asyncio.run(reader.read(at_least=at_least))
        certificate = files.open_certificate(body, config)
        if not certificate.checkpoints:  # the epoch began with this state, which the epoch before has certified
            config = epochs.configs[-2]
            certificate = certificate_in(epochs.proofs[-1], config)
            body = encode_body(StableCheckpoint(certificate))[1]
        size = files.write(out, epochs.provenance(config.epoch), body, state.export())
    return SavedBackup(config.cluster, certificate.seq, certificate.root, size)


def verify_backup(file: Path, epochs: Epochs) -> tuple[files.Backup, tuple[int, ...]]:
    """A backup that a quorum of a proven epoch certified, and the retired signers. Raises VerificationFailed."""
    found = files.verify(file, epochs)
    return found, found.epochs.retired(found.config, [vote.message.replica for vote in found.certificate.checkpoints])


def restore_alone(backup: files.Backup, directory: Path, plan: MemberPlan, terms: Terms) -> ClusterConfig:
    """Create the cluster of a single member that begins with a verified backup.  Raises BftError."""
    with _beginning_with(backup, terms, directory, now_ns=time.time_ns()) as restoring:
        return founding.create_cluster(directory, plan, restoring)


def restore_together(backup: files.Backup, directory: Path, cards: Sequence[Card], terms: Terms) -> ClusterConfig:
    """As `founding.found`, for a cluster that begins with a verified backup.  Raises BftError.

    Every member has to compute the same first state, so the time of the restore is the time of the newest card.
    """
    used = {key for config in backup.epochs.configs for key in config.replica_keys}
    for card in cards:
        if any(replica.public_key in used for replica in card.replicas):
            advice = "`bft member init NEW --keep OLD` makes a card with new replicas"
            raise ConfigurationError(f"the card of {card.member.name} is for the old cluster: {advice}")
        if card.made_ns > time.time_ns() + _CLOCKS_APART_NS:
            raise ConfigurationError(f"the card of {card.member.name} is dated in the future: whose clock is wrong?")
    with _beginning_with(backup, terms, directory, now_ns=max(card.made_ns for card in cards)) as restoring:
        return founding.found(directory, cards, restoring)


@contextmanager
def _beginning_with(backup: files.Backup, terms: Terms, directory: Path, *, now_ns: int) -> Iterator[Terms]:
    """The terms with the backup's state, and with the old cluster's service and settings."""
    old = backup.config
    with scratch_blocks(next(each for each in directory.absolute().parents if each.is_dir())) as blocks:
        try:
            state = restored_state(backup.load(blocks), now_ns=now_ns)
        except ValueError as error:
            raise Outdated(f"{backup.path}: {error}: restore the backup with the bft that made it") from error
        except OverflowError as error:
            raise EnvironmentFailure(f"cannot restore {backup.path}: {error}") from error
        genesis = Genesis(state.root, state.export(), old.service_options, old.parameters)
        yield replace(terms, service=old.service, genesis=genesis)


async def _advance_to_checkpoint(cluster: Path, identity: str) -> int:
    """As `advance_to_checkpoint`, for an administrator that may take a backup."""
    async with connect(cluster, identity=identity) as client:
        admin, name = Admin(client), client.status().client
        grants = (await admin.policy()).of(name)
        if grants is not None and not grants.may("read", b"", None):
            raise NotAuthorised(f"a backup takes the right to read all keys, as of the role root: {name} lacks it")
        return await advance_to_checkpoint(admin, client.cluster)


async def advance_to_checkpoint(admin: Admin, cluster: ClusterConfig) -> int:
    """Send requests without effect until a checkpoint is due, and return the checkpoint's sequence number."""
    interval, seq = cluster.parameters.checkpoint_interval, (await admin.audit(_NO_LINE)).seq
    due = -(-seq // interval) * interval
    while seq < due:
        seq = (await admin.audit(_NO_LINE)).seq
    return due
