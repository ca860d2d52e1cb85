"""Copies the certified state of a cluster to a file, verifies a backup, and restores a backup as a new cluster."""

import asyncio
import time
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from bft.client import connect
from bft.client.admin import StateReader
from bft.client.identity import identity_directory, load_identity
from bft.config import ClusterConfig
from bft.errors import ConfigurationError, EnvironmentFailure, Outdated
from bft.execution.replicated_state import restored_state
from bft.kv import encode_status
from bft.ops.progress import TransferProgress, ignore
from bft.ops.provisioning import Genesis, Plan, create_cluster
from bft.proofs.epochs import Epochs, load_epochs
from bft.service.loader import KEY_VALUE
from bft.state.system_records import SystemRecord
from bft.storage import backup as files
from bft.storage.block_file import scratch_blocks
from bft_crypto.certificates import Role


class SavedBackup(NamedTuple):
    """The checkpoint whose state a backup holds."""

    cluster: str
    seq: int
    root: bytes
    size: int  # of the file, in bytes


def take_backup(
    directory: Path, out: Path, *, identity: str = "admin", fresh: bool = False, progress: TransferProgress = ignore
) -> SavedBackup:
    """Write the state at the latest stable checkpoint to a new file; with `fresh`, at the next.  Raises BftError."""
    epochs = load_epochs(directory)
    config = epochs.current
    who = load_identity(identity_directory(directory, identity), config)
    if who.subject.role is not Role.ADMIN:
        raise ConfigurationError(
            f"{identity} is a client: a backup is read by an administrator, as made by `bft ca issue`"
        )
    if out.exists():
        raise EnvironmentFailure(f"{out} exists and is never overwritten: name another file")
    due = asyncio.run(_advance_to_checkpoint(directory, config, identity)) if fresh else 0
    with scratch_blocks(out.absolute().parent) as blocks:
        reader = StateReader(config, who, files.open_certificate, progress, blocks)
        certificate, state = asyncio.run(reader.read(at_least=due))
        proven = files.open_certificate(certificate, config)
        size = files.write(out, epochs.provenance(config.epoch), certificate, state.export())
    return SavedBackup(config.cluster, proven.seq, proven.root, size)


def verify_backup(file: Path, epochs: Epochs) -> tuple[files.Backup, tuple[int, ...]]:
    """A backup that a quorum of a proven epoch certified, and the retired signers. Raises VerificationFailed."""
    found = files.verify(file, epochs)
    return found, found.epochs.retired(found.config, [vote.message.replica for vote in found.certificate.checkpoints])


def restore_backup(
    file: Path, epochs: Epochs, directory: Path, plan: Plan
) -> tuple[ClusterConfig, int, bytes, tuple[int, ...]]:
    """Create a cluster that begins with a backup; the service and its settings are the old cluster's, not the plan's.

    Returns the new configuration, the backup's checkpoint, the genesis root and retired signers.  Raises BftError.
    """
    config = epochs.current
    found, retired = verify_backup(file, epochs)
    plan = replace(plan, service=config.service, store_bytes_max=config.store_bytes_max)
    with scratch_blocks(next(each for each in directory.absolute().parents if each.is_dir())) as blocks:
        try:
            state = restored_state(found.load(blocks), now_ns=time.time_ns())
        except ValueError as error:
            raise Outdated(f"{file}: {error}: restore the backup with the bft that made it") from error
        except OverflowError as error:
            raise EnvironmentFailure(f"cannot restore {file}: {error}") from error
        administrators = state.get(SystemRecord.ADMINISTRATORS.tree_key()) or b""
        genesis = Genesis(state.root, state.export(), administrators, config.service_options, config.parameters)
        made = create_cluster(directory, plan, genesis)
    return made, found.certificate.seq, state.root, retired


async def _advance_to_checkpoint(cluster: Path, config: ClusterConfig, identity: str) -> int:
    """Send requests without effect until a checkpoint is due, and return the checkpoint's sequence number."""
    if config.service != KEY_VALUE:
        raise ConfigurationError(
            f"--fresh is for the key-value service: only {config.service} knows which of its operations do nothing"
        )
    interval = config.parameters.checkpoint_interval
    async with connect(cluster, identity=identity) as client:
        seq = (await client.call(encode_status())).seq
        due = -(-seq // interval) * interval
        while seq < due:
            seq = (await client.call(encode_status())).seq
    return due
