"""Adds, replaces, moves and removes a member's own replicas in a running cluster, one at a time.

Each change is proposed as a new card of the member and starts a new epoch (docs/consensus.md).  No replica is stopped
before the change is in force.  An interrupted command resumes when it is run again.
"""

import asyncio
import time
from collections.abc import Collection, Sequence
from dataclasses import replace
from pathlib import Path
from shlex import quote
from typing import Final, NamedTuple

from bft.client import NotAuthorised
from bft.client.admin import BadResponse, StateReader, inspect
from bft.client.identity import load_identity
from bft.common.config import Address, ClusterConfig, ReplicaEntry
from bft.common.config.cards import CardReplica
from bft.common.config.cluster import read_cluster_file
from bft.common.config.replica import dump_replica
from bft.common.config.table import read_toml
from bft.common.net.tcp import explain
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.epochs import KNOWN_EPOCHS
from bft.errors import BftError, InvalidArgument, InvalidMessage, NoQuorum, Outdated, ServiceError
from bft.governance.pending_commands import CommandKind
from bft.governance.versions import Versions
from bft.ops.descriptions.commands import identifier
from bft.ops.directory import LEFT, REPLICA_KEY, ClusterDirectory, replica_directory, replicas_by_key
from bft.ops.founding.certificates import CertificateRegistry
from bft.ops.founding.joining import JOINING_FILE, Joining
from bft.ops.founding.kept_settings import kept_settings, read_settings
from bft.ops.founding.new_cluster import settle
from bft.ops.founding.provisioning import (
    MemberPlan,
    addresses_from,
    check,
    create_atomically,
    write_replica,
)
from bft.ops.founding.shared_hosts import canonical_host, hosts_of, require_spread
from bft.ops.governance.approvals import Administrator
from bft.ops.governance.first_start import FirstStarts
from bft.ops.governance.membership import enact_card, next_card, own_replicas, planned
from bft.ops.governance.retired_keys import destroy_elsewhere
from bft.ops.journal.reach import endangered, fetching
from bft.ops.machines import launcher
from bft.ops.machines.hosts import Unit, forget_directory, load_directories
from bft.ops.machines.placement import Placement
from bft.ops.moved_replicas import check_destination, copy_overrides, keep_listen_addresses, proposed_peer
from bft.ops.polling import Waiting
from bft.ops.progress import TransferProgress, ignore
from bft.ops.running.approved_code import prepare_restart, prepare_start
from bft.ops.running.processes import check_running
from bft.ops.status.health import judge
from bft.ops.status.observation import Observation, has_begun
from bft.ops.status.releases import approved_releases
from bft.ops.status.replica_status import read_process
from bft.ops.status.versions import require_supported_version, versions_in_force
from bft.protocol.quorum import Quorums
from bft.state.blocks import Blocks
from bft.state.remnants import Remnants
from bft.state.snapshot import Snapshot
from bft.storage.backup import open_certificate, write_genesis
from bft.storage.block_file import scratch_blocks
from bft_crypto import files
from bft_crypto.keys import destroy_key

_FETCH_STALLED_S: Final = 90.0  # a replica asks for the missing parts of its journal at least once a minute


class Site(NamedTuple):
    """The network location of a new replica."""

    host: str | None = None  #: None means the host of the replaced replica, or otherwise of the member's first one
    #: None means the port of the member's first replica on that default host.  If the port is in use, the next one
    #: above the other replicas' ports is chosen.
    base_port: int | None = None
    listen: str | None = None  #: None means as the replaced or moved replica did, or otherwise `host`

    def admits(self, joining: Joining) -> bool:
        """Check whether a repeated command refers to the joining replica without changing its location."""
        own = Site(joining.offer.peer.host, joining.base_port, joining.listen)
        return all(asked in (None, known) for asked, known in zip(self, own, strict=True))


class OwnReplicas:
    """Changes the set of replicas that one member runs.  Every method may raise BftError."""

    def __init__(self, own: Administrator, *, anyway: bool = False, progress: TransferProgress = ignore) -> None:
        """With `anyway`, allow more than f replicas for a member or a host, and do not wait for journal transfers."""
        self._own = own
        self._directory = own.directory
        self._report = own.report
        self._identity = load_identity(own.identity)
        self._anyway = anyway
        self._progress = progress

    async def resize(self, replicas: int, sites: Sequence[Site]) -> None:
        """Add or remove replicas until the cluster has `replicas` of them.  A single site is used for all new ones."""
        await self._finish_interrupted()
        for site in self._sites_to_add(replicas, sites or [Site()]):
            if len(self._own.cluster.replicas) < replicas:  # another member may add one meanwhile
                await self._add(b"", site)
        while len(self._own.cluster.replicas) > replicas:
            own = own_replicas(self._own)
            if not own:
                raise InvalidArgument(f"{self._own.member.name} has no replica left to remove")
            await self.remove(max([self._own.cluster.replica_keys.index(each.public_key) for each in own]))

    def _sites_to_add(self, replicas: int, sites: Sequence[Site]) -> list[Site]:
        """Return a site for each missing replica.  Check all their hosts first, so that growth does not end halfway."""
        hosts = hosts_of(self._own.cluster.located)
        missing = replicas - len(hosts)
        used = set(map(canonical_host, hosts))
        left = list(sites)
        while len(left) > max(missing, 1) and canonical_host(left[0].host or "") in used:
            del left[0]  # an interrupted command has added it
        chosen = [left[min(number, len(left) - 1)] for number in range(missing)]
        joining = Joining.load(self._directory)
        for number, site in enumerate(chosen):
            if number == 0 and joining is not None and not joining.replaces and site.admits(joining):
                host = joining.offer.peer.host
            else:
                host = self._place(site, without=b"").host
            if not self._anyway:
                require_spread([*hosts, host], before=hosts)
            hosts.append(host)
        return chosen

    async def replace(self, replica: int, site: Site) -> None:
        """Replace `replica` with a new replica that has a new key."""
        if await self._finish_interrupted() != replica:
            await self._add(self._entry(replica).public_key, site)

    async def remove(self, replica: int) -> None:
        """Remove a replica.  The cluster's last replica takes over its number."""
        if await self._finish_removal(replica):
            return
        key = self._entry(replica).public_key
        n = len(self._own.cluster.replicas) - 1
        if not self._anyway and Quorums.of(n + 1).f and not Quorums.of(n).f:
            raise InvalidArgument(
                f"a cluster of {n} replicas cannot tolerate any fault; use --replace {replica}, or pass --anyway"
            )
        card = next_card(self._own, replicas=self._without(key))
        planned(self._own, card=card, anyway=self._anyway)
        await self._wait_for_journal(without=key, needed=n)
        await self._wait_for_others(without=[key], needed=n)
        await enact_card(self._own, card, anyway=self._anyway)
        await self._set_aside(key)
        self._report(f"epoch {self._own.cluster.epoch}: replica {replica} was removed")

    async def _finish_removal(self, replica: int) -> bool:
        """Complete an interrupted removal of the replica, and return whether there was one.

        By now, the replica's number may belong to another replica, which must not be removed.
        """
        before = self._own.admin.epochs.configs[-2:][0]
        now = self._own.cluster
        if replica >= len(before.replicas) or len(before.replicas) <= len(now.replicas):
            return False
        entry = before.replicas[replica]
        not_set_aside = {*replicas_by_key(self._directory), *load_directories(self._directory)}
        if entry.public_key in now.replica_keys or entry.public_key not in not_set_aside:
            return False
        await self._set_aside(entry.public_key)
        self._report(
            f"epoch {now.epoch}: replica {replica} at {entry.peer} was already removed; no other replica is removed"
        )
        return True

    async def move(self, replica: int, site: Site) -> None:
        """Change a replica's addresses.  It keeps its key and its data."""
        entry = self._entry(replica)
        peer = proposed_peer(self._own.cluster, entry, site.host, site.base_port)
        check_destination(self._own.cluster, entry, peer)
        located = self._own.cluster.located[replica].peer
        is_overridden = self._own.cluster.overrides.ends_at(entry.public_key, located)
        has_arrived = is_overridden and located == peer and site.listen is None
        check(MemberPlan(replicas=1, base_port=peer.port, hosts=[peer.host], listen=site.listen))
        moved = CardReplica(entry.public_key, *addresses_from(peer))
        path = replicas_by_key(self._directory).get(entry.public_key)
        restarts_here = path is not None and launcher.find(path) is not None and peer.host == located.host
        if restarts_here and not has_arrived:
            seen = await self._own.observe()
            await asyncio.to_thread(prepare_restart, ClusterDirectory.open(self._directory), [replica], seen, ignore)
        if moved != CardReplica.of(entry):
            card = next_card(self._own, replicas=[*self._without(entry.public_key), moved])
            planned(self._own, card=card, anyway=self._anyway)
            stopping = [] if has_arrived else [entry.public_key]
            await self._wait_for_others(without=stopping, needed=len(self._own.cluster.replicas))
            await enact_card(self._own, card, anyway=self._anyway)
        self._report(f"epoch {self._own.cluster.epoch}: replica {replica} is expected at {peer}")
        if has_arrived:
            if path is not None:
                keep_listen_addresses(path)
            return
        earlier = await asyncio.to_thread(read_settings, self._directory, entry, peer.host)
        settings = kept_settings(earlier, entry, moved, site.listen)
        if path is None or not restarts_here:
            listens = [f'{name} = "{value}"' for name, value in settings.items() if name.startswith("listen_")]
            steps = f"move its directory there, put {', '.join(listens)} into its replica.toml"
            if name := load_directories(self._directory).get(entry.public_key):
                stop = f"systemctl disable --now {Unit(located.host, name).name}"
                install = f"bft cluster install {quote(str(self._directory))}"
                self._report(f"run `{stop}` on its old machine, {steps}, leave no copy behind, and run `{install}`")
            else:
                self._report(f"stop it, {steps}, and start it")
            return
        await asyncio.to_thread(launcher.stop, [path])
        settings = read_toml(path / "replica.toml") | settings
        files.replace(path / "replica.toml", dump_replica(settings.pop("id"), **settings).encode(), mode=0o644)
        await self._wait_until_working(entry.public_key, path, launcher.start(path))

    async def cancel(self) -> bool:
        """Cancel the addition of a replica.  Return False if no replica is being added."""
        await self._finish_interrupted()
        joining = Joining.load(self._directory)
        if joining is None:
            return False
        for proposal in await self._own.own_proposals(CommandKind.MEMBERS):
            card = MemberChange.decode(proposal.command).card
            is_meant = card is not None and joining.offer in card.replicas
            if is_meant and not (await self._own.reject(proposal)).outcome:
                others = f"the other members must also run `bft reject {identifier(proposal)}`"
                raise InvalidArgument(f"cannot cancel the new replica yet: {others}; then run this command again")
        await self._set_aside(joining.offer.public_key)
        (self._directory / JOINING_FILE).unlink()
        return True

    # --- adding a replica

    async def _add(self, replaces: bytes, site: Site) -> None:
        cluster = self._own.cluster
        joining = Joining.load(self._directory)
        if joining is not None and (joining.replaces != replaces or not site.admits(joining)):
            self._report(f"abandoning the new replica at {joining.offer.peer}")
            await self.cancel()
            joining = None
        n = len(cluster.replicas) if replaces else len(cluster.replicas) + 1
        await self._wait_for_journal(without=replaces, needed=n)
        observations = await self._wait_for_others(without=[replaces], needed=n, joining=1)
        require_supported_version(observations, Quorums.of(len(observations)))
        if joining is None:
            peer = self._place(site, without=replaces)
            offer = await self._make(peer, site.listen, replaces)
            joining = Joining(offer, replaces, site.base_port or 0, site.listen or peer.host)
            joining.save(self._directory)
        offer = joining.offer
        path = replicas_by_key(self._directory).get(joining.offer.public_key)
        card = next_card(self._own, replicas=[*self._without(replaces), offer])
        change = planned(self._own, card=card, anyway=self._anyway)
        await asyncio.to_thread(prepare_start, ClusterDirectory.open(self._directory))
        launch = launcher.start(path) if path is not None and self._is_here(offer.peer) else None

        def check_newcomer(name: str = "the new replica") -> None:
            if path is not None and launch is not None:
                check_running(path, launch, name)

        if path is not None and launch is None:
            self._report(self._how_to_start(path, offer))
        waiting = Waiting(self._report)
        while isinstance(answer := await self._ask_newcomer(change, offer), str):
            check_newcomer("nothing was changed (run the command again, or with --cancel) because the new replica")
            await waiting.say(f"waiting for the new replica at {offer.client}: {answer}")
        if error := _missing_code(answer, offer, observations):
            if path is not None:  # so that the next command starts the new code
                await asyncio.to_thread(launcher.stop, [path])
            raise error
        if path is not None and launch is None:
            await self._order_first_start(change, offer, path)
        await enact_card(self._own, card, anyway=self._anyway, check=check_newcomer)
        await self._finish_interrupted()

    def _how_to_start(self, path: Path, offer: CardReplica) -> str:
        step = f"move {quote(str(path))} to {offer.peer.host} and start it there: bft replica run {path.name}"
        if Placement.load(self._directory).in_pods:
            step = f"apply the output of `bft cluster kubernetes {quote(str(self._directory))}`, with its usual options"
        if ClusterDirectory(self._directory, self._own.cluster).is_on_hosts:
            step = f"in another terminal, run `bft cluster install {quote(str(self._directory))}`"
        waits = (
            "this command waits until the replica is running; if you interrupt it, run it again, optionally with "
            "another --host or with --cancel"
        )
        return f"{step}\n{waits}"

    async def _order_first_start(self, change: MemberChange, offer: CardReplica, path: Path) -> None:
        """Authorise the first start of a newcomer that runs without its marker, for example in a pod."""
        first_starts = FirstStarts(self._identity, lambda: self._own.key, self._report)
        waiting = Waiting(self._report)
        while True:
            expected = self._with_newcomer(change)
            number = expected.replica_keys.index(offer.public_key)
            positions = await first_starts.attempt(self._own.admin.epochs, expected, {number: path})
            if not positions[number].trouble:
                return
            await waiting.say(f"waiting for the new replica at {offer.client}: {positions[number].trouble}")

    def _with_newcomer(self, change: MemberChange) -> ClusterConfig:
        """Return the changed configuration with the current epoch number, as a newcomer does not know the next yet."""
        return replace(change.apply(self._own.cluster), epoch=self._own.cluster.epoch)

    async def _finish_interrupted(self) -> int | None:
        """If the replica that was being added has joined the cluster, update the files and return its number."""
        joining = Joining.load(self._directory)
        number = None if joining is None else self._own.cluster.number_of(joining.offer.public_key)
        if joining is None or number is None:
            return None
        key = joining.offer.public_key
        usual = replica_directory(self._directory, number)
        self._report(f"epoch {self._own.cluster.epoch}: replica {number} at {joining.offer.peer} was added")
        path = replicas_by_key(self._directory).get(key)
        is_here = path is not None and launcher.find(path) is not None
        await self._set_aside(joining.replaces)
        if path is not None and not usual.exists():
            await asyncio.to_thread(launcher.stop, [path])
            path = path.rename(usual)
        (self._directory / JOINING_FILE).unlink()
        await self._wait_until_working(key, path, launcher.start(path) if path is not None and is_here else None)
        return number

    async def _make(self, peer: Address, listen: str | None, replaces: bytes) -> CardReplica:
        """Write all files of the new replica, including a recent state so that it has little to fetch after joining."""
        cluster = self._own.cluster
        authority = CertificateRegistry(self._directory).authority
        number = cluster.replica_keys.index(replaces) if replaces else len(cluster.replicas)
        path = replica_directory(self._directory, number)
        while path.exists():
            path = path.with_name(f"{path.name}-new")
        earlier = None
        if replaces:
            earlier = await asyncio.to_thread(read_settings, self._directory, cluster.replicas[number], peer.host)
            if earlier is None:
                self._report(f"the replica.toml of replica {number} is not available: the new one has the defaults")
        with scratch_blocks(self._directory) as blocks:
            state = await self._recent_state(blocks)

            def write(staging: Path) -> CardReplica:
                offer = write_replica(staging, authority, peer, listen)
                planned(
                    self._own,
                    card=next_card(self._own, replicas=[*self._without(replaces), offer]),
                    anyway=self._anyway,
                )
                if replaces:
                    settings = kept_settings(earlier, cluster.replicas[number], offer, listen)
                    (staging / "replica.toml").write_text(dump_replica(number, **settings))
                settle(staging, number, read_cluster_file(self._directory), joining=offer)
                copy_overrides(self._directory, staging)
                self._own.admin.epochs.save(staging / "data" / KNOWN_EPOCHS)
                if state is not None:
                    write_genesis(staging / "genesis", state.export())
                return offer

            return create_atomically(path, write)

    async def _recent_state(self, blocks: Blocks) -> Snapshot | None:
        """Fetch the state at the latest checkpoint.  Return None if there is none or the policy forbids reading it."""
        try:
            reader = StateReader(self._own.cluster, self._identity, open_certificate, self._progress, Remnants(blocks))
            return (await reader.read())[1]
        except NoQuorum, NotAuthorised:
            return None

    async def _ask_newcomer(self, change: MemberChange, offer: CardReplica) -> _Installed | str:
        """Return the code that the new replica has, or the reason why it did not answer at its address."""
        expected = self._with_newcomer(change)
        try:
            status = await inspect(expected, expected.replica_keys.index(offer.public_key), self._identity)
            process = read_process(status)
            return _Installed(Versions.parse(process.known_execution), process.offered_releases)
        except OSError as error:  # a timeout is an OSError
            return explain(error)
        except (BadResponse, InvalidMessage, ValueError) as error:  # the resolver refuses some names
            return str(error)

    # --- the existing replicas

    def _entry(self, replica: int) -> ReplicaEntry:
        replicas = self._own.cluster.replicas
        name = self._own.member.name
        if replica >= len(replicas):
            raise InvalidArgument(f"replica {replica} does not exist: expected a number from 0 to {len(replicas) - 1}")
        runs = replicas[replica].member
        if runs != name:
            raise InvalidArgument(
                f"replica {replica} belongs to {runs}; changing it requires a new card from {runs} (`bft member admit`)"
            )
        return replicas[replica]

    def _without(self, key: bytes) -> list[CardReplica]:
        return [replica for replica in own_replicas(self._own) if replica.public_key != key]

    def _is_here(self, peer: Address) -> bool:
        """Check whether `bft cluster up` runs replicas on this host from the member's directory."""
        paths = replicas_by_key(self._directory)
        return any(
            entry.peer.host == peer.host and (paths[entry.public_key] / launcher.LOG_FILE).exists()
            for entry in self._own.cluster.located
            if entry.public_key in paths
        )

    def _place(self, site: Site, *, without: bytes) -> Address:
        """Choose the peer address for a site.  The ports of the replica `without` are reused unless it runs here."""
        own = [entry for entry in self._own.cluster.replicas if entry.member == self._own.member.name]
        replaced = next((entry for entry in own if entry.public_key == without), None)
        first = next((entry for entry in own if replaced is None or entry.peer.host == replaced.peer.host), None)
        host = site.host or (first and proposed_peer(self._own.cluster, first, None, site.base_port).host)
        if not host:
            raise InvalidArgument(
                f"{self._own.member.name} has no replica yet; specify the new replica's host with --host"
            )
        old = replicas_by_key(self._directory).get(without)
        is_free = old is None or launcher.find(old) is None
        others = [entry for entry in self._own.cluster.located if not (is_free and entry.public_key == without)]
        taken = [entry.peer.port for entry in others if canonical_host(entry.peer.host) == canonical_host(host)]
        if taken and Placement.load(self._directory).in_pods:
            raise InvalidArgument(
                f"{host} is already in use, and each pod needs its own host name; pass --host for each new replica"
            )
        port = site.base_port or (first.peer.port if first else MemberPlan().base_port)
        port = max(taken) + 1 if port in taken else port
        check(MemberPlan(replicas=1, base_port=port, hosts=[host], listen=site.listen))
        return Address(host, port)

    async def _observe(self) -> tuple[list[Observation], bool, set[bytes]]:
        """Return the observations, whether the cluster makes progress, and the keys of the replicas that vote."""
        cluster = self._own.cluster
        observations = await self._own.observe()
        verdict = judge(observations, cluster.parameters)
        working = {cluster.replica_keys[replica] for replica in verdict.participation.voting}
        return observations, verdict.progress, working

    async def _wait_for_others(self, *, without: Collection[bytes], needed: int, joining: int = 0) -> list[Observation]:
        """Wait until a cluster of `needed` replicas would work with the `joining` ones and those that stay."""
        waiting = Waiting(self._report)
        quorum = Quorums.of(max(needed, 1)).quorum
        while True:
            observations, progress, working = await self._observe()
            if progress and len(working.difference(without)) + joining >= quorum:
                return observations
            status = f"bft cluster status {quote(str(self._directory))}"
            await waiting.say(f"waiting until {quorum - joining} other replicas are active; see `{status}` for details")

    async def _wait_for_journal(self, *, without: bytes, needed: int) -> None:
        """Wait until others have fetched the journal of the leaving replica `without`.  Raises BftError."""
        leaving = self._own.cluster.number_of(without)
        if leaving is None:
            return
        waiting = Waiting(self._report)
        before = None
        deadline = 0.0
        while warning := endangered(observations := (await self._observe())[0], [leaving], n=needed):
            fetched = fetching(observations, [leaving])
            if fetched != before:
                before = fetched
                deadline = time.monotonic() + _FETCH_STALLED_S
            if self._anyway:
                self._report(f"warning: {warning}")
                return
            if not fetched or time.monotonic() > deadline:
                raise BftError(f"replica {leaving} stays until you pass --anyway: {warning}")
            who = ", ".join([f"replica {replica}" for replica in fetched])
            await waiting.say(
                f"waiting for {who} to fetch the journal of replica {leaving}; pass --anyway to skip the wait"
            )

    async def _wait_until_working(self, key: bytes, path: Path | None, launch: launcher.Launch | None) -> None:
        waiting = Waiting(self._report)
        while True:
            observations, _, working = await self._observe()
            number = self._own.cluster.number_of(key)
            if key in working or number is None:
                return
            if path is not None and launch is not None:
                check_running(path, launch)
            seen = observations[number]
            doing = seen.trouble or seen.status.not_ready or "it is not in the view of the others yet"
            await waiting.say(f"waiting until replica {number} votes: {doing}")

    async def _set_aside(self, key: bytes) -> None:
        """Stop the replica if it is local, destroy its private key, and move its other files aside."""
        waiting = Waiting(self._report)
        while key in self._own.cluster.retired_keys and not has_begun(self._own.cluster, await self._own.observe()):
            await waiting.say(f"waiting until a quorum has entered epoch {self._own.cluster.epoch}")
        if step := await asyncio.to_thread(destroy_elsewhere, self._directory, self._own.admin.epochs, key):
            self._report(step)
        forget_directory(self._directory, key)
        path = replicas_by_key(self._directory).get(key)
        if path is not None:
            await asyncio.to_thread(launcher.stop, [path])
            destroy_key(path / REPLICA_KEY, lambda found: found == key)
            name = f"{path.name}-epoch-{self._own.cluster.epoch}"
            place = self._directory / LEFT / name
            place.parent.mkdir(mode=0o700, exist_ok=True)
            number = 1
            while place.exists():  # a cancelled addition can have the name and the epoch of a removed replica
                number += 1
                place = place.with_name(f"{name}-{number}")
            path.rename(place)


class _Installed(NamedTuple):
    versions: Versions
    releases: Sequence[str]  # empty for the built-in service


def _missing_code(installed: _Installed, offer: CardReplica, observations: Sequence[Observation]) -> BftError | None:
    """Return the error for a new replica that could not execute the cluster's batches, or None if it can."""
    quorums = Quorums.of(len(observations))
    in_force = versions_in_force(observations, quorums)
    if not installed.versions.includes(in_force):
        return Outdated(
            f"nothing was changed: the cluster uses version {in_force}, but the new replica at {offer.peer} only "
            f"supports {installed.versions}; install the newer version there and run the command again, or pass "
            "--cancel"
        )
    approved = approved_releases(observations, quorums)
    if approved and approved.in_force not in installed.releases:
        return ServiceError(
            f"nothing was changed: the new replica at {offer.peer} does not have the release {approved.in_force}, "
            "which is in force; add it to BFT_RELEASE_PATH there and run the command again, or pass --cancel"
        )
    return None
