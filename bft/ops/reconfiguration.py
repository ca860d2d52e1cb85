"""Adds, replaces and removes the replicas of a running cluster, one at a time.

Each change starts a new epoch (docs/consensus.md).  An interrupted command resumes when run again.
"""

import asyncio
import dataclasses
import shutil
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Final, NamedTuple

from bft.client import Client, connect
from bft.client.admin import Admin, BadResponse, StateReader, connected
from bft.client.identity import identity_directory, load_identity
from bft.config import Address, ReplicaEntry, dump_replica, read_file
from bft.core.quorum import Quorums
from bft.errors import ApplicationError, ConfigurationError, InvalidArgument, NoQuorum
from bft.ops import launcher
from bft.ops.approvals import submit
from bft.ops.certificates import CertificateRegistry
from bft.ops.directory import CA_DIRECTORY, CA_FILE, CLUSTER_FILE, ClusterDirectory, replica_directory
from bft.ops.health import describe
from bft.ops.lifecycle import start
from bft.ops.observation import observe
from bft.ops.progress import Report, TransferProgress, ignore
from bft.ops.provisioning import PORTS_APART, create_atomically
from bft.proofs.epochs import KNOWN_EPOCHS, Epochs, ReplicaChange, load_epochs
from bft.protocol.messages import RequestKind
from bft.state.blocks import Blocks
from bft.state.snapshot import Snapshot
from bft.storage.backup import open_certificate, write_genesis
from bft.storage.block_file import scratch_blocks
from bft.storage.directory import begin
from bft_crypto.ca import host_name
from bft_crypto.files import locked
from bft_crypto.keys import PrivateKey

_POLL_S: Final = 0.1
_LEFT: Final = "left"  # the files of replicas that were replaced or removed
_ENTRY: Final = "joins"  # in a new replica's directory: the change that adds the replica


class Site(NamedTuple):
    """The place of a new replica."""

    host: str | None = None  # None: where the first replica is
    base_port: int | None = None  # None: the first replica's. If taken: the next port above the other replicas
    listen: str | None = None  # None: on the host


async def change_members(
    directory: Path,
    *,
    replicas: int | None = None,
    replaced: int | None = None,
    sites: Sequence[Site] = (),
    identity: str = "admin",
    report: Report = ignore,
    progress: TransferProgress = ignore,
) -> None:
    """Replace one replica, or add and remove some until there are so many.  Raises BftError."""
    left = list(sites) or [Site()]
    with CertificateRegistry.open(directory) as registry, locked(directory / CA_DIRECTORY):
        async with connect(directory, identity=identity) as client:
            members = _Members(directory, registry, client, identity, report, progress)
            if replaced is not None:
                if replaced >= members.count:
                    raise InvalidArgument(f"--replace {replaced}: the cluster has replicas 0 to {members.count - 1}")
                await members.add(replaced, left[0])
            while replicas is not None and members.count < replicas:
                await members.add(members.count, left[0])
                left = left[1:] or left  # one place may be for all
            while replicas is not None and members.count > replicas:
                await members.remove(members.count - 1)


def replica_directories(directory: Path) -> dict[ReplicaEntry, Path]:
    """The directories of the current replicas, and of a new replica that is about to be added.

    Raises ConfigurationError or EnvironmentFailure.
    """
    replicas = list(load_epochs(directory).current.replicas)
    for replica in range(len(replicas) + 1):
        joins = replica_directory(directory, replica) / _ENTRY
        if joins.exists() and (entry := ReplicaChange.decode(read_file(joins)).entry) is not None:
            replicas[replica : replica + 1] = [entry]
    return {entry: replica_directory(directory, entry.id) for entry in replicas}


class _Members:
    """The replicas of a running cluster, through an administrator's client."""

    def __init__(
        self,
        directory: Path,
        registry: CertificateRegistry,
        client: Client,
        identity: str,
        report: Report,
        progress: TransferProgress,
    ) -> None:
        self._directory = directory
        self._registry = registry
        self._client = client
        self._identity = identity
        self._report = report
        self._progress = progress

    @property
    def count(self) -> int:
        return len(self._client.cluster.replicas)

    async def add(self, replica: int, site: Site) -> None:
        """Add a new replica with the given number, in place of any current replica with that number."""
        await self._wait_for_other_replicas(replica)
        replica_dir = replica_directory(self._directory, replica)
        if replica_dir.is_dir() and self._was_member(replica_dir):
            if launcher.find(replica_dir) is not None:
                self._report(f"replica {replica} stops, and a new replica takes its place")
            await self._set_aside(replica_dir)
        if not replica_dir.is_dir():
            await self._make(replica_dir, self._place(replica, site), site)
        entry = ReplicaChange.decode((replica_dir / _ENTRY).read_bytes()).entry
        if entry is None:
            raise ConfigurationError(
                f"{replica_dir / _ENTRY}: names no replica: remove {replica_dir}, and give this command again"
            )
        await self._run(replica_dir, entry)
        await self._change(ReplicaChange(replica, entry, self._next_primary(replica)))
        self._report(f"epoch {self._client.cluster.epoch}: replica {replica} at {entry.peer} is added")

    async def remove(self, replica: int) -> None:
        """The replica with the highest number leaves."""
        await self._wait_for_other_replicas(replica)
        await self._change(ReplicaChange(replica, None, self._next_primary(replica)))
        replica_dir = replica_directory(self._directory, replica)
        if replica_dir.is_dir():
            await self._set_aside(replica_dir)
        self._report(f"epoch {self._client.cluster.epoch}: replica {replica} is removed")

    # --- the change

    def _next_primary(self, changing: int) -> int:
        """The next epoch's first primary: the current primary, to avoid a wait, unless that replica is changing."""
        primary = self._client.status().primary
        return primary if primary != changing else 0 if changing else 1

    async def _change(self, change: ReplicaChange) -> None:
        """End the current epoch with the change; return when the next epoch works."""
        cluster = self._client.cluster
        authority, client = self._registry.authority, self._client

        def sign(until_ns: int) -> bytes:
            return authority.change_replica(cluster.epoch, change.digest, until_ns=until_ns) + change.encode()

        await submit(
            client,
            RequestKind.CHANGE_REPLICA,
            sign,
            Admin(client).change_replica,
            same=len(change.digest),
            report=self._report,
        )
        while self._client.cluster.epoch == cluster.epoch:
            with suppress(
                ApplicationError
            ):  # an admin command without effect, so that a faulty primary cannot delay the end
                await Admin(self._client).change_replica(b"")

    async def _wait_for_other_replicas(self, changing: int) -> None:
        """Wait until the other replicas work: a change while another replica is down would stop the cluster."""
        is_reported = False
        while True:
            cluster = ClusterDirectory.open(self._directory)
            condition = await asyncio.to_thread(describe, cluster, await asyncio.to_thread(observe, cluster))
            others = [row for row in condition["replicas"] if row["id"] != changing]
            active = sum(bool(row["active"]) and not row["recovery_state"] for row in others)
            if condition["progress"] and active >= min(len(others), Quorums.of(self.count + 1).quorum):
                return
            if not is_reported:
                status = f"bft cluster status {quote(str(self._directory))}"
                self._report(f"waiting until the other replicas are at work; `{status}` says more")
                is_reported = True
            await asyncio.sleep(_POLL_S)

    # --- the new replica

    def _was_member(self, replica_dir: Path) -> bool:
        """Whether the files are of a replica that is, or was, part of the cluster."""
        known = {entry.public_key for config in self._epochs.configs for entry in config.replicas}
        return PrivateKey.load(replica_dir / "replica.key").public.raw in known

    @property
    def _epochs(self) -> Epochs:
        return load_epochs(self._directory)

    async def _set_aside(self, replica_dir: Path) -> None:
        """Stop the replica, if local, and move the replica's files aside."""
        await asyncio.to_thread(launcher.stop, [replica_dir])
        _move(replica_dir, self._directory / _LEFT / f"{replica_dir.name}-epoch-{self._client.cluster.epoch}")

    def _place(self, replica: int, site: Site) -> ReplicaEntry:
        """A new replica's entry, still without a key."""
        others = [entry for entry in self._client.cluster.replicas if entry.id != replica]
        host = site.host or others[0].peer.host
        ports = [address.port for entry in others for address in (entry.peer,) if address.host == host]
        port = site.base_port or others[0].peer.port
        port = max(ports) + 1 if port in ports else port
        peer, client, admin = (Address(host, port + offset * PORTS_APART) for offset in range(3))
        return ReplicaEntry(replica, b"", peer, client, admin)

    async def _make(self, replica_dir: Path, place: ReplicaEntry, site: Site) -> None:
        """Write all files of the new replica, with a recent state, so that little is left to fetch after the join."""
        try:
            host_name(place.peer.host)
        except ValueError as error:
            raise ConfigurationError(f"--host: {error}") from error
        key = PrivateKey.generate()
        entry = dataclasses.replace(place, public_key=key.public.raw)
        certificate = self._registry.authority.issue_replica(entry.id, key.public, [entry.peer.host])
        listen = site.listen or entry.peer.host
        settings: dict[str, str | int | bool] = {
            "joins": True,
            "listen_peer": str(Address(listen, entry.peer.port)),
            "listen_client": str(Address(listen, entry.client.port)),
            "listen_admin": str(Address("127.0.0.1", entry.admin.port)),
        }

        def write(state: Snapshot | None, staging: Path) -> None:
            for name in (CLUSTER_FILE, CA_FILE):
                shutil.copyfile(self._directory / name, staging / name)
            key.save(staging / "replica.key")
            (staging / "replica.crt").write_bytes(certificate)
            (staging / "replica.toml").write_text(dump_replica(entry.id, **settings))
            (staging / _ENTRY).write_bytes(ReplicaChange(entry.id, entry, 0).encode())
            begin(staging)
            self._epochs.save(staging / "data" / KNOWN_EPOCHS)
            if state is not None:
                write_genesis(staging / "genesis", state.export())

        with scratch_blocks(self._directory) as blocks:
            create_atomically(replica_dir, partial(write, await self._recent_state(blocks)))

    async def _recent_state(self, blocks: Blocks) -> Snapshot | None:
        """The state of the latest checkpoint; None without a checkpoint or without permission to read the state."""
        cluster = self._client.cluster
        who = load_identity(identity_directory(self._directory, self._identity), cluster)
        try:
            _, state = await StateReader(cluster, who, open_certificate, self._progress, blocks).read()
        except NoQuorum:
            return None
        return state

    async def _run(self, replica_dir: Path, entry: ReplicaEntry) -> None:
        """Start the new replica if the replica's host is this machine, and wait until the replica answers."""
        here = ClusterDirectory.open(self._directory)
        hosts = {here.config.replicas[each].peer.host for each in here.local if launcher.find(here.replica(each))}
        if entry.peer.host in hosts:
            await asyncio.to_thread(start, here, entry.id)
        elif not await self._answers(entry):
            self._report(
                f"copy {quote(str(replica_dir))} to {entry.peer.host}, and start it there: "
                f"bft replica run {replica_dir.name}\n"
                f"on Kubernetes, apply what `bft cluster kubernetes {quote(str(self._directory))}` prints instead\n"
                "this command waits until it runs; if you interrupt it, give it again"
            )
        while not await self._answers(entry):  # noqa: ASYNC110 (another process changes it)
            await asyncio.sleep(_POLL_S)

    async def _answers(self, entry: ReplicaEntry) -> bool:
        """Whether a replica with exactly the entry's key answers at the entry's address."""
        cluster = self._client.cluster
        who = load_identity(identity_directory(self._directory, self._identity), cluster)
        replicas = (*cluster.replicas[: entry.id], entry, *cluster.replicas[entry.id + 1 :])
        try:
            async with connected(dataclasses.replace(cluster, replicas=replicas), entry.id, who):
                return True
        except (BadResponse, OSError):  # a timeout is an OSError
            return False


def _move(replica_dir: Path, place: Path) -> None:
    place.parent.mkdir(mode=0o700, exist_ok=True)
    shutil.rmtree(place, ignore_errors=True)
    replica_dir.rename(place)
