"""Determines where a sync gets the journal from, and which keys it trusts.  Sources only supply bytes and proofs."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from bft.client import connect
from bft.client.admin import BadResponse, JournalSources, PresentReplicas
from bft.client.identity import identity_directory, load_identity, watch_identity
from bft.common.config import ClusterConfig, load_cluster
from bft.common.config.cluster import FILE_NAME, read_cluster_file
from bft.common.config.replica import FILE_NAME as REPLICA_FILE
from bft.common.config.replica import ReplicaConfig, load_replica
from bft.common.proofs.epochs import KNOWN_EPOCHS, Epochs, load_epochs
from bft.common.proofs.journal_roots import with_proofs
from bft.errors import EnvironmentFailure, InvalidArgument, VerificationFailed
from bft.journal.hashes import HashTree
from bft.journal.segments import NotKept, Segments
from bft.journal.sizes import NOTE_BYTES_MAX
from bft.ops.checkpoints import fresh_checkpoint
from bft.ops.directory import local_epochs
from bft.ops.journal.archive.files import PRIVATE, load_proofs, read_bounded
from bft.ops.progress import Report, ignore
from bft.protocol.contract.canonical import DECLARATIONS
from bft.protocol.messages import Seq
from bft.storage import journal
from bft.storage.hash_file import HASHES, SparseFile
from bft_crypto.merkle import Edge, consistency_proof

_DECLARATIONS_S: Final = 5.0  # short, because a sync may succeed without a quorum


class Origin(NamedTuple):
    """The trusted keys and the untrusted sources of a sync."""

    epochs: Epochs
    cluster_file: bytes  # for a new archive to pin
    sources: JournalSources
    cover: Callable[[], Awaitable[Seq]] | None = None  # see `fresh_checkpoint`; None if the sources are only files
    declarations: Callable[[], Awaitable[bytes]] | None = None  # asks a quorum for those in force

    @classmethod
    def cluster(cls, path: Path, identity: str, without: Sequence[int] = (), timeout_s: float | None = None) -> Origin:
        """Use the current replicas of the cluster whose cluster.toml is at `path`.  Raises BftError."""
        who = watch_identity(load_identity(identity_directory(path, identity)))
        cover = partial(fresh_checkpoint, path, identity, timeout_s)
        declarations = partial(_declarations, path, identity)
        sources = PresentReplicas(who.latest, without)
        return cls(local_epochs(path), read_cluster_file(path), sources, cover, declarations)

    @classmethod
    def offline(cls, archive: Path, cluster: Path | None, replica: Path | None, report: Report = ignore) -> Origin:
        """Use the files of a replica as the source, or no source at all.  A running replica is not affected.

        The keys are those of `cluster` if it is given, and otherwise those that the archive has pinned.  Only a new
        archive takes them from the replica, in which case `report` is told so.  Raises BftError.
        """
        config = None if replica is None else _load_replica(replica)
        if cluster is not None:
            epochs = load_epochs(cluster)
        elif (archive / FILE_NAME).exists():
            cluster = archive
            epochs = Epochs((load_cluster(archive),))
        elif config is not None and not (archive / PRIVATE / "segments").exists():
            cluster = config.cluster_file
            epochs = Epochs((config.cluster,))
            report(f"trusting the replica's own {FILE_NAME}, whose fingerprint is {config.cluster.fingerprint}")
        else:
            raise InvalidArgument(
                f"{archive} contains no {FILE_NAME}; specify the cluster's original one with --cluster"
            )
        interval = epochs.current.parameters.checkpoint_interval
        sources = _Directories([] if config is None else [_ReplicaFiles(config, interval)])
        return cls(epochs, read_cluster_file(cluster), sources)


async def _declarations(path: Path, identity: str) -> bytes:
    async with connect(path, identity=identity, timeout=_DECLARATIONS_S, session=False) as client:
        return (await client.query(DECLARATIONS)).value


def _load_replica(directory: Path) -> ReplicaConfig:
    if directory.is_dir() and not (directory / REPLICA_FILE).exists():
        raise EnvironmentFailure(
            f"{directory} contains no {REPLICA_FILE}; specify a replica's directory, such as mycluster/replica-0, or "
            "that of a replaced replica in mycluster/left"
        )
    return load_replica(directory)


class _ReplicaFiles:
    """A replica's directory as a `JournalSource`."""

    def __init__(self, config: ReplicaConfig, interval: int) -> None:
        self.id: Final = config.id
        self.data: Final = config.data
        self._interval = interval
        self._note = b""
        self._hashes = HashTree(SparseFile(config.data / journal.JOURNAL / HASHES), interval)
        self._list()

    def _list(self) -> None:
        self._files = journal.JournalDirectory(self.data)
        self._segments = Segments(self._files, self._interval)

    async def note(self) -> bytes:
        try:
            note = read_bounded(self._files.path / journal.CHECKPOINT, NOTE_BYTES_MAX)
            if note != self._note:
                self._list()
        except OSError as error:
            raise BadResponse(f"{error.filename}: {error.strerror}") from error
        self._note = note
        return note

    async def head(self, seq: Seq, size: int) -> tuple[bytes, bytes]:
        await asyncio.sleep(0)  # lets a signal end the sync
        while seq <= size:  # a damaged segment does not hide the later ones
            with suppress(NotKept):
                head = self._segments.head_from(seq)
                if head.after.size > size:
                    break
                seq = head.first
                return head.encode(), self._consistency_proof(head.after, size)
            seq = next((first for first in self._files.firsts if first > seq), size + 1)
        return b"", b""

    def _consistency_proof(self, old: Edge, size: int) -> bytes:
        """Build a consistency proof, falling back to the hash file if a later segment is damaged.  Raises NotKept."""
        try:
            return self._segments.consistency_proof(old, size)
        except NotKept:
            return consistency_proof(old, size, self._hashes.subtree)

    async def chunk(self, first: Seq, offset: int) -> bytes:
        with suppress(NotKept):
            return self._segments.chunk(first, offset)
        return b""

    async def hashes(self, size: int) -> bytes:
        with suppress(NotKept):
            return self._hashes.run_before(size).encode()
        return b""

    async def executed(self) -> Seq:
        raise BadResponse("is not running")

    async def report(self, size: int) -> None:
        pass

    async def close(self) -> None:
        pass


class _Directories:
    """`JournalSources` that read from replicas' directories."""

    are_present: Final = False

    def __init__(self, replicas: Sequence[_ReplicaFiles]) -> None:
        self._replicas = replicas

    def of(self, _config: ClusterConfig) -> Sequence[_ReplicaFiles]:
        return self._replicas

    async def discover(self, epochs: Epochs) -> Epochs:
        for replica in self._replicas:
            first = Epochs(epochs.configs[:1])
            with suppress(VerificationFailed, OSError):
                first = load_proofs(replica.data / KNOWN_EPOCHS, first)
            epochs = with_proofs(epochs, first.proofs)
        return epochs
