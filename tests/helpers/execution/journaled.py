"""A cluster without ordering whose replicas sign whatever it executes, and the archive of its journal."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Container
from dataclasses import replace
from pathlib import Path
from typing import Any

from bft import kv
from bft.common.codec import encode_body
from bft.common.config import ClusterConfig
from bft.common.config.policy import load_policy
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.epochs import Epochs, make_epoch_proof
from bft.common.proofs.journal import verify_checkpoint
from bft.common.proofs.journal_roots import ProvenRoot
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.governance.pending_commands import CommandKind
from bft.journal.notes import JournalCheckpoint, origin_of
from bft.journal.segments import Head
from bft.kv import KeyValue
from bft.ops.journal.archive.files import PRIVATE
from bft.ops.journal.archive.writer import ArchiveWriter
from bft.protocol import messages as m
from bft.protocol.contract.canonical import dumps_in_order
from bft.protocol.contract.loader import service_class
from bft.service import StateMachine
from bft.storage import backup
from bft_crypto.merkle import Edge
from tests.helpers.execution.certified_batches import CONFIG
from tests.helpers.execution.consortium import key_of
from tests.helpers.execution.recordings import Recording
from tests.helpers.processes.cluster import ProcessCluster
from tests.helpers.releases import code_digest
from tests.helpers.repository import ROOT

PAYMENTS = ROOT / "docs" / "examples" / "payments"
Patch = Callable[..., str]
INTERVAL = CONFIG.parameters.checkpoint_interval
READERS = [("receipt", "make"), *[("journal", name) for name in ("verify", "show", "export", "releases", "replay")]]


def bft(*arguments: object, code: int = 0) -> str:
    """Run a command.  Unless the test names other keys, an archive is read with those that it has pinned."""
    if arguments[:2] in READERS and "--cluster" not in arguments:
        arguments = (*arguments, "--cluster", arguments[2])
    return ProcessCluster(Path()).bft(*map(str, arguments), code=code)


def shown(archive: Path, *options: object, code: int = 0) -> list[dict[str, Any]]:
    """The lines of `bft journal show --json`."""
    lines = bft("journal", "show", archive, "--json", *options, code=code).splitlines()
    return [json.loads(line) for line in lines if line.startswith("{")]


def typed(name: str, **arguments: object) -> bytes:
    return dumps_in_order([name, arguments])


class Journaled(Recording):
    """`service` is what the replicas really run, whatever `config` names."""

    def __init__(self, config: ClusterConfig = CONFIG, service: Callable[[], StateMachine] = KeyValue) -> None:
        self.written: list[tuple[Edge, bytes, bytes]] = []
        super().__init__(config, service)
        self.epochs = Epochs((config,))
        self.state.set_policy(config.policy)
        self.state.set_initial_versions(config.versions, config.release)

    def _executor(self, state: ReplicatedState) -> BatchExecutor:
        executor = super()._executor(state)
        executor.journal.on_entry = lambda *written: self.written.append(written)
        return executor

    @property
    def seq(self) -> int:
        return self.executor.last_executed

    def begin_epoch(self, change: MemberChange | None = None, *, by: str = "") -> None:
        """By default, change the threshold to 2."""
        self.agree(CommandKind.MEMBERS, (change or MemberChange(2)).encode(), by=by)
        end = self.until_checkpoint()
        ended = self.state.checkpoints.snapshot_at(end)
        assert ended is not None
        self.epochs = self.epochs.extended([make_epoch_proof(self.checkpoints[end][0], ended)])
        self.next_epoch()
        self.twin = None

    def archive(self, path: Path, *, without: Container[int] = ()) -> Path:
        """Fill up to a checkpoint, and sync all segments but those that begin with the batches `without`."""
        self.until_checkpoint()
        (path / PRIVATE).mkdir(parents=True, exist_ok=True)
        writer = ArchiveWriter(path, self.epochs, self.epochs.configs[0].dump().encode())
        for start in range(0, self.seq, INTERVAL):
            if start + 1 in without or any(each.start <= start < each.end.size for each in writer.proven_ranges):
                continue
            edges, leaves, records = zip(*self.written[start : start + INTERVAL], strict=True)
            head = Head(edges[0], leaves)
            asyncio.run(writer.store(head, _each(records)))
            writer.add(head, self._signed(head.after))
        writer.commit()
        if (signed := writer.next_note()) is not None:
            writer.publish(*signed)
        return path

    def _signed(self, edge: Edge) -> ProvenRoot:
        claim = JournalCheckpoint(origin_of(self.config.cluster), edge.size, edge.root)
        note = claim.note([(key.public.raw, key.sign(claim.text)) for key in map(key_of, ("r0", "r1"))])
        return ProvenRoot(verify_checkpoint(note, self.epochs))

    def backup(self, path: Path, seq: int, *, until: int = 0) -> Path:
        """Back up the checkpoint `seq`, with the later batches up to `until`."""
        stable, blocks = self.checkpoints[seq]
        provenance = self.epochs.provenance(self.epochs.config_at(seq).epoch)
        backup.write(path, provenance, encode_body(m.StableCheckpoint(stable))[1], blocks, self.batches[seq:until])
        return path


def of_service(name: str, **changes: Any) -> ClusterConfig:
    return replace(CONFIG, service=name, **changes)


def paying(named: str, run: str | None = None, *, release: str | None = None) -> Journaled:
    """Batch 10 is the payment, in the second of three segments.  By default, the installed release is in force."""
    in_force = code_digest(named) if release is None else release
    config = of_service(named, release=in_force, policy=load_policy(PAYMENTS / "policy.toml"))
    cluster = Journaled(config, service_class(run or named))
    for member in ("north", "south"):
        cluster.call(f"{member}/ada", typed("open"))
    cluster.call("east/ada", typed("issue", to="north", amount=100))
    cluster.until_checkpoint()
    cluster.execute()
    cluster.call("north/ada", typed("pay", to="south", amount=30, reference="r"))
    cluster.until_checkpoint()
    cluster.execute()
    return cluster


def putting(count: int = 20) -> Journaled:
    """Batch s puts the value s, from batch 2 on, and each batch takes a second."""
    cluster = Journaled()
    for seq in range(2, count + 2):
        cluster.now_ns += 10**9
        cluster.call("north/ada", kv.encode_put("k", str(seq)))
    return cluster


async def _each(records: tuple[bytes, ...]) -> AsyncIterator[bytes]:
    for record in records:
        yield record
