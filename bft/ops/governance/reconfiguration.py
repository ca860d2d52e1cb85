"""Adds, replaces, moves and removes a member's own replicas in a running cluster, one at a time.

Each change is a new card of the member, and starts a new epoch (docs/consensus.md).  No replica is stopped before the
change is in force.  An interrupted command resumes when run again.
"""

import asyncio
import shutil
import time
from collections.abc import Collection, Sequence
from dataclasses import replace
from pathlib import Path
from shlex import quote
from typing import Final, NamedTuple

import tomli_w

from bft.client import NotAuthorised
from bft.client.admin import BadResponse, StateReader, inspect
from bft.client.identity import identity_directory, load_identity
from bft.config import Address, ClusterConfig, ReplicaEntry, dump_replica, read_file
from bft.config.cards import CardReplica
from bft.config.table import Table, read_toml
from bft.core.quorum import Quorums
from bft.errors import InvalidArgument, InvalidMessage, NoQuorum, Outdated
from bft.governance.pending_commands import CommandKind
from bft.governance.versions import Versions
from bft.net.tcp import explain
from bft.ops import launcher
from bft.ops.certificates import CertificateRegistry
from bft.ops.descriptions import identifier
from bft.ops.directory import CLUSTER_FILE, ClusterDirectory, local_epochs, replica_directory, replicas_by_key
from bft.ops.escaping import plain
from bft.ops.founding import own_card, settle
from bft.ops.governance.approvals import Administrator
from bft.ops.governance.first_start import FirstStarts
from bft.ops.governance.membership import enact_card, next_card, own_replicas, planned
from bft.ops.governance.upgrade import versions_in_force
from bft.ops.journal.reach import endangered, fetching
from bft.ops.lifecycle import check_running
from bft.ops.placement import Placement
from bft.ops.progress import Report, TransferProgress, ignore
from bft.ops.provisioning import MemberPlan, addresses_from, check, create_atomically, listen_settings, write_replica
from bft.ops.status.health import describe
from bft.ops.status.observation import Observation, observe
from bft.ops.status.replica_status import read_known_versions
from bft.proofs.changes import MemberChange
from bft.proofs.epochs import KNOWN_EPOCHS
from bft.state.blocks import Blocks
from bft.state.snapshot import Snapshot
from bft.storage.backup import open_certificate, write_genesis
from bft.storage.block_file import scratch_blocks
from bft_crypto import files

_POLL_S: Final = 0.1
_REPORT_EVERY_S: Final = 10.0
_FETCH_STALLED_S: Final = 90.0  # a replica asks for the missing parts of its journal at least once a minute
_LEFT: Final = "left"  # the files of replicas that were replaced or removed
_JOINING: Final = "joining.toml"  # the replica that this member is adding, whose directory may have gone to its machine


class Site(NamedTuple):
    """The place of a new replica."""

    host: str | None = None  #: None: where the member's first replica is
    base_port: int | None = None  #: None: that replica's.  If taken: the next port above the other replicas
    listen: str | None = None  #: None: on the host


class _Joining(NamedTuple):
    offer: CardReplica
    replaces: bytes  # the key of the replica that leaves; empty: none
    base_port: int  # as asked for; 0: any
    listen: str  # the address that the replica listens on

    @classmethod
    def load(cls, directory: Path) -> "_Joining | None":
        path = directory / _JOINING
        if not path.exists():
            return None
        table = Table(read_toml(path), str(path), (*CardReplica._fields, "replaces", "base_port", "listen"))
        return cls(CardReplica.read(table), table.hex("replaces"), table.integer("base_port"), table.text("listen"))

    def save(self, directory: Path) -> None:
        asked = {"replaces": self.replaces.hex(), "base_port": self.base_port, "listen": self.listen}
        files.replace(directory / _JOINING, tomli_w.dumps({**self.offer.document(), **asked}).encode(), mode=0o644)

    def is_at(self, site: Site) -> bool:
        """Whether a repeated command means this replica, and corrects nothing."""
        own = Site(self.offer.peer.host, self.base_port, self.listen)
        return all(asked in (None, known) for asked, known in zip(site, own, strict=True))


def replica_directories(directory: Path) -> dict[ReplicaEntry, Path]:
    """The replicas whose files are here, with a replica that is about to be added in place of the one it replaces.

    Raises ConfigurationError or EnvironmentFailure.
    """
    cluster = local_epochs(directory).current
    paths = replicas_by_key(directory)
    replicas = list(cluster.replicas)
    joining = _Joining.load(directory)
    card = own_card(directory)
    if joining is not None and joining.offer.public_key not in cluster.replica_keys:
        number = cluster.number_of(joining.replaces)
        number = len(replicas) if number is None else number
        replicas[number : number + 1] = [joining.offer.entry(number, "")]
    elif card is not None and not any(map(paths.get, cluster.replica_keys)):
        replicas = list(MemberChange(1, card=card).replicas_after(cluster))  # the member itself is new
    return {entry: paths[entry.public_key] for entry in replicas if entry.public_key in paths}


class OwnReplicas:
    """The replicas of one member.  Every method raises BftError."""

    def __init__(
        self, own: Administrator, *, identity: str = "admin", anyway: bool = False, progress: TransferProgress = ignore
    ) -> None:
        """`anyway`: even if the member then runs more than f replicas, and without waiting for the journal."""
        self._own = own
        self._directory = own.directory
        self._report = own.report
        self._identity = load_identity(identity_directory(own.directory, identity))
        self._anyway = anyway
        self._progress = progress

    async def resize(self, replicas: int, sites: Sequence[Site]) -> None:
        """Add or remove replicas until the cluster has so many; one site may be for all."""
        left = list(sites) or [Site()]
        await self._finish_interrupted()
        while len(self._own.cluster.replicas) < replicas:
            await self._add(b"", left[0])
            left = left[1:] or left
        while len(self._own.cluster.replicas) > replicas:
            own = own_replicas(self._own)
            if not own:
                raise InvalidArgument(f"{self._own.member.name} has no replica left to remove")
            await self.remove(max([self._own.cluster.replica_keys.index(each.public_key) for each in own]))

    async def replace(self, replica: int, site: Site) -> None:
        """Put a replica with a new key in the place of `replica`."""
        if await self._finish_interrupted() != replica:
            await self._add(self._entry(replica).public_key, site)

    async def remove(self, replica: int) -> None:
        """The cluster's last replica takes over the removed one's number."""
        if await self._finish_removal(replica):
            return
        key = self._entry(replica).public_key
        n = len(self._own.cluster.replicas) - 1
        if not self._anyway and Quorums.of(n + 1).f and not Quorums.of(n).f:
            raise InvalidArgument(f"{n} replicas would tolerate no fault: use --replace {replica}, or give --anyway")
        card = next_card(self._own, replicas=self._without(key))
        planned(self._own, card=card, anyway=self._anyway)
        await self._wait_for_journal(without=key, needed=n)
        await self._wait_for_others(without=[key], needed=n)
        await enact_card(self._own, card, anyway=self._anyway)
        await self._set_aside(key)
        self._report(f"epoch {self._own.cluster.epoch}: replica {replica} is removed")

    async def _finish_removal(self, replica: int) -> bool:
        """Whether an interrupted command has removed the replica, whose number another replica may have by now."""
        before = self._own.admin.epochs.configs[-2:][0]
        now = self._own.cluster
        if replica >= len(before.replicas) or len(before.replicas) <= len(now.replicas):
            return False
        entry = before.replicas[replica]
        if entry.public_key in now.replica_keys or entry.public_key not in replicas_by_key(self._directory):
            return False
        await self._set_aside(entry.public_key)
        self._report(f"epoch {now.epoch}: replica {replica} at {entry.peer} was removed already; no other is removed")
        return True

    async def move(self, replica: int, site: Site) -> None:
        """Give a replica new addresses; it keeps its key and its data."""
        entry = self._entry(replica)
        peer = Address(site.host or entry.peer.host, site.base_port or entry.peer.port)
        check(MemberPlan(replicas=1, base_port=peer.port, hosts=[peer.host], listen=site.listen))
        moved = CardReplica(entry.public_key, *addresses_from(peer))
        if moved != CardReplica.of(entry):
            await self._wait_for_others(without=[entry.public_key], needed=len(self._own.cluster.replicas))
            await enact_card(self._own, next_card(self._own, replicas=[*self._without(entry.public_key), moved]))
        self._report(f"epoch {self._own.cluster.epoch}: replica {replica} is expected at {peer}")
        settings = listen_settings(moved, site.listen or peer.host) | {"listen_admin": f"127.0.0.1:{moved.admin.port}"}
        path = replicas_by_key(self._directory).get(entry.public_key)
        if path is None or launcher.find(path) is None or peer.host != entry.peer.host:
            told = ", ".join([f'{name} = "{value}"' for name, value in settings.items()])
            self._report(f"stop it, move its directory there, put {told} into its replica.toml, and start it")
            return
        await asyncio.to_thread(launcher.stop, [path])
        earlier = read_toml(path / "replica.toml")
        files.replace(path / "replica.toml", dump_replica(earlier.pop("id"), **earlier | settings).encode(), mode=0o644)
        await self._wait_until_working(entry.public_key, path, launcher.start(path))

    async def cancel(self) -> bool:
        """Give up adding a replica; False if none is being added."""
        await self._finish_interrupted()
        joining = _Joining.load(self._directory)
        if joining is None:
            return False
        for proposal in await self._own.own_proposals(CommandKind.MEMBERS):
            card = MemberChange.decode(proposal.command).card
            is_meant = card is not None and joining.offer in card.replicas
            if is_meant and not (await self._own.admin.reject(proposal, self._own.key)).outcome:
                others = f"the other members have to `bft reject {identifier(proposal)}` too"
                raise InvalidArgument(f"the new replica stays for now: {others}; then give this command again")
        await self._set_aside(joining.offer.public_key)
        (self._directory / _JOINING).unlink()
        return True

    # --- adding a replica

    async def _add(self, replaces: bytes, site: Site) -> None:
        cluster = self._own.cluster
        joining = _Joining.load(self._directory)
        if joining is not None and (joining.replaces != replaces or not joining.is_at(site)):
            self._report(f"the new replica at {joining.offer.peer} is given up")
            await self.cancel()
            joining = None
        n = len(cluster.replicas) + (not replaces)
        await self._wait_for_journal(without=replaces, needed=n)
        observations = await self._wait_for_others(without=[replaces], needed=n, joining=1)
        if joining is None:
            peer = self._place(site, without=replaces)
            offer = await self._make(peer, site.listen, replaces)
            joining = _Joining(offer, replaces, site.base_port or 0, site.listen or peer.host)
            joining.save(self._directory)
        offer = joining.offer
        path = replicas_by_key(self._directory).get(joining.offer.public_key)
        card = next_card(self._own, replicas=[*self._without(replaces), offer])
        change = planned(self._own, card=card, anyway=self._anyway)
        launch = launcher.start(path) if path is not None and self._is_here(offer.peer) else None

        def check_newcomer(name: str = "the new replica") -> None:
            if path is not None and launch is not None:
                check_running(path, launch, name)

        if path is not None and launch is None:
            self._report(self._how_to_start(path, offer))
        waiting = _Waiting(self._report)
        while isinstance(answer := await self._ask_newcomer(change, offer), str):
            check_newcomer("nothing was changed (give the command again, or with --cancel), because the new replica")
            await waiting.say(f"waiting for the new replica at {offer.client}: {answer}")
        if not answer.includes(in_force := versions_in_force(observations, Quorums.of(len(observations)))):
            if path is not None:  # so that the next command starts the new code
                await asyncio.to_thread(launcher.stop, [path])
            raise Outdated(
                f"nothing was changed: the cluster executes by version {in_force}, and the new replica at {offer.peer} "
                f"knows {answer}: install the newer version there and give the command again, or with --cancel"
            )
        if path is not None and launch is None:
            await self._order_first_start(change, offer, path)
        await enact_card(self._own, card, anyway=self._anyway, check=check_newcomer)
        await self._finish_interrupted()

    def _how_to_start(self, path: Path, offer: CardReplica) -> str:
        step = f"move {quote(str(path))} to {offer.peer.host}, and start it there: bft replica run {path.name}"
        if Placement.load(self._directory).in_pods:
            step = f"apply the output of `bft cluster kubernetes {quote(str(self._directory))}`, with its usual options"
        waits = "this command waits until it runs; after an interrupt give it again, or another --host, or --cancel"
        return f"{step}\n{waits}"

    async def _order_first_start(self, change: MemberChange, offer: CardReplica, path: Path) -> None:
        """If the newcomer runs without its marker, as in a pod, do what `bft cluster begin` does for a founder."""
        first_starts = FirstStarts(self._identity, lambda: self._own.key, self._report)
        waiting = _Waiting(self._report)
        while True:
            expected = self._with_newcomer(change)
            number = expected.replica_keys.index(offer.public_key)
            positions = await first_starts.attempt(self._own.admin.epochs, expected, {number: path})
            if not positions[number].trouble:
                return
            await waiting.say(f"waiting for the new replica at {offer.client}: {positions[number].trouble}")

    def _with_newcomer(self, change: MemberChange) -> ClusterConfig:
        """The replicas after the change, in the present epoch: a newcomer does not know the next one yet."""
        return replace(change.apply(self._own.cluster), epoch=self._own.cluster.epoch)

    async def _finish_interrupted(self) -> int | None:
        """If the replica that was being added is in the cluster, complete the files, and return its number."""
        joining = _Joining.load(self._directory)
        number = None if joining is None else self._own.cluster.number_of(joining.offer.public_key)
        if joining is None or number is None:
            return None
        key = joining.offer.public_key
        usual = replica_directory(self._directory, number)
        self._report(f"epoch {self._own.cluster.epoch}: replica {number} at {joining.offer.peer} is added")
        path = replicas_by_key(self._directory).get(key)
        is_here = path is not None and launcher.find(path) is not None
        await self._set_aside(joining.replaces)
        if path is not None and not usual.exists():
            await asyncio.to_thread(launcher.stop, [path])
            path = path.rename(usual)
        (self._directory / _JOINING).unlink()
        await self._wait_until_working(key, path, launcher.start(path) if path is not None and is_here else None)
        return number

    async def _make(self, peer: Address, listen: str | None, replaces: bytes) -> CardReplica:
        """Write all files of the new replica, with a recent state, so that little is left to fetch after the join."""
        cluster = self._own.cluster
        authority = CertificateRegistry(self._directory).authority
        number = cluster.replica_keys.index(replaces) if replaces else len(cluster.replicas)
        path = replica_directory(self._directory, number)
        while path.exists():
            path = path.with_name(f"{path.name}-new")
        with scratch_blocks(self._directory) as blocks:
            state = await self._recent_state(blocks)

            def write(staging: Path) -> CardReplica:
                offer = write_replica(staging, authority, peer, listen)
                planned(
                    self._own,
                    card=next_card(self._own, replicas=[*self._without(replaces), offer]),
                    anyway=self._anyway,
                )
                settle(staging, number, read_file(self._directory / CLUSTER_FILE), joining=offer)
                self._own.admin.epochs.save(staging / "data" / KNOWN_EPOCHS)
                if state is not None:
                    write_genesis(staging / "genesis", state.export())
                return offer

            return create_atomically(path, write)

    async def _recent_state(self, blocks: Blocks) -> Snapshot | None:
        """The state of the latest checkpoint; None without a checkpoint or without permission to read the state."""
        try:
            reader = StateReader(self._own.cluster, self._identity, open_certificate, self._progress, blocks)
            return (await reader.read())[1]
        except (NoQuorum, NotAuthorised):
            return None

    async def _ask_newcomer(self, change: MemberChange, offer: CardReplica) -> Versions | str:
        """The versions that the replica with the offered key knows, or why none answers at the offered address."""
        expected = self._with_newcomer(change)
        try:
            status = await inspect(expected, expected.replica_keys.index(offer.public_key), self._identity)
            return read_known_versions(status)
        except OSError as error:  # a timeout is an OSError
            return explain(error)
        except (BadResponse, InvalidMessage, ValueError) as error:  # the resolver refuses some names
            return str(error)

    # --- the replicas that are there

    def _entry(self, replica: int) -> ReplicaEntry:
        replicas = self._own.cluster.replicas
        name = self._own.member.name
        if replica >= len(replicas):
            raise InvalidArgument(f"replica {replica}: the cluster has replicas 0 to {len(replicas) - 1}")
        runs = replicas[replica].member
        if runs != name:
            raise InvalidArgument(
                f"replica {replica} is of {runs}: only a card of {runs} changes it (`bft member admit`)"
            )
        return replicas[replica]

    def _without(self, key: bytes) -> list[CardReplica]:
        return [replica for replica in own_replicas(self._own) if replica.public_key != key]

    def _is_here(self, peer: Address) -> bool:
        """Whether `bft cluster up` runs replicas of this host from the member's directory."""
        paths = replicas_by_key(self._directory)
        return any(
            entry.peer.host == peer.host and (paths[entry.public_key] / launcher.LOG_FILE).exists()
            for entry in self._own.cluster.replicas
            if entry.public_key in paths
        )

    def _place(self, site: Site, *, without: bytes) -> Address:
        """The peer address for a site.  The replica with the key `without` frees its ports unless it runs here."""
        first = next(iter(own_replicas(self._own)), None)
        host = site.host or (first and first.peer.host)
        if not host:
            raise InvalidArgument(f"{self._own.member.name} has no replica yet: name the new replica's --host")
        old = replicas_by_key(self._directory).get(without)
        is_free = old is None or launcher.find(old) is None
        others = [entry for entry in self._own.cluster.replicas if not (is_free and entry.public_key == without)]
        taken = [entry.peer.port for entry in others if entry.peer.host == host]
        if taken and Placement.load(self._directory).in_pods:
            raise InvalidArgument(
                f"{host} is taken, and each pod needs a host of its own: give --host for each new one"
            )
        port = site.base_port or (first.peer.port if first else MemberPlan().base_port)
        port = max(taken) + 1 if port in taken else port
        check(MemberPlan(replicas=1, base_port=port, hosts=[host], listen=site.listen))
        return Address(host, port)

    async def _observe(self) -> tuple[list[Observation], bool, set[bytes]]:
        """Also whether the cluster makes progress, and the keys of the replicas that vote."""
        cluster = ClusterDirectory(self._directory, self._own.cluster)
        observations = await asyncio.to_thread(observe, cluster)
        condition = await asyncio.to_thread(describe, cluster, observations)
        begun = cluster.config.parameters.begins.seq
        rows = [row for row in condition["replicas"] if row["active"] and not row["recovery_state"]]
        working = {cluster.config.replica_keys[row["id"]] for row in rows if row["last_executed"] >= begun}
        return observations, condition["progress"], working

    async def _wait_for_others(self, *, without: Collection[bytes], needed: int, joining: int = 0) -> list[Observation]:
        """Wait until a cluster of `needed` replicas would work with the `joining` ones and those that stay."""
        waiting = _Waiting(self._report)
        quorum = Quorums.of(max(needed, 1)).quorum
        while True:
            observations, progress, working = await self._observe()
            if progress and len(working.difference(without)) + joining >= quorum:
                return observations
            status = f"bft cluster status {quote(str(self._directory))}"
            await waiting.say(f"waiting until {quorum - joining} other replicas are at work; `{status}` says more")

    async def _wait_for_journal(self, *, without: bytes, needed: int) -> None:
        """Before the replica with that key leaves, wait while others fetch its journal; warn if they do not."""
        leaving = self._own.cluster.number_of(without)
        if leaving is None:
            return
        waiting = _Waiting(self._report)
        before = None
        deadline = 0.0
        while warning := endangered(observations := (await self._observe())[0], [leaving], n=needed):
            fetched = fetching(observations, [leaving])
            if fetched != before:
                before = fetched
                deadline = time.monotonic() + _FETCH_STALLED_S
            if self._anyway or not fetched or time.monotonic() > deadline:
                self._report(f"warning: {warning}")
                return
            who = ", ".join([f"replica {replica}" for replica in fetched])
            await waiting.say(f"waiting for {who} to fetch the journal of replica {leaving}; --anyway does not wait")

    async def _wait_until_working(self, key: bytes, path: Path | None, launch: launcher.Launch | None) -> None:
        waiting = _Waiting(self._report)
        while True:
            observations, _, working = await self._observe()
            number = self._own.cluster.number_of(key)
            if key in working or number is None:
                return
            if path is not None and launch is not None:
                check_running(path, launch)
            seen = observations[number]
            doing = seen.trouble or seen.get("recovery_state") or "it fetches the state"
            await waiting.say(f"waiting until replica {number} votes: {doing}")

    async def _set_aside(self, key: bytes) -> None:
        """Stop the replica, if local, and move the replica's files aside."""
        path = replicas_by_key(self._directory).get(key)
        if path is not None:
            await asyncio.to_thread(launcher.stop, [path])
            place = self._directory / _LEFT / f"{path.name}-epoch-{self._own.cluster.epoch}"
            place.parent.mkdir(mode=0o700, exist_ok=True)
            shutil.rmtree(place, ignore_errors=True)
            path.rename(place)


class _Waiting:
    """The pause of a loop that waits.  Says why after two seconds, and then from time to time."""

    def __init__(self, report: Report) -> None:
        self._report = report
        self._next = time.monotonic() + 2

    async def say(self, text: str) -> None:
        if time.monotonic() >= self._next:
            self._report(plain(text))
            self._next = time.monotonic() + _REPORT_EVERY_S
        await asyncio.sleep(_POLL_S)
