"""Building a replica's status document for administrators."""

import mmap
import os
import time
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from itertools import islice
from pathlib import Path
from typing import Final, Protocol, runtime_checkable

from msgspec.structs import asdict

from bft import __version__
from bft.authenticator import Authenticator
from bft.common.codec import encode_body
from bft.common.codec.signer import KeySigner
from bft.common.config.replica import ReplicaConfig
from bft.common.config.settings import PROTOCOL, value_of
from bft.common.config.status import (
    CERTIFICATES_MAX,
    DECLARED_MAX,
    THREADS_MAX,
    THROTTLED_MAX,
    AccessStatus,
    Accusation,
    ArchiveLag,
    CertificateEnd,
    DiskStatus,
    ExecutionVersions,
    ImageStatus,
    JournalExtent,
    JournalRisks,
    LieCounts,
    LieSubject,
    MigrationStatus,
    OpenProposal,
    OperationCounts,
    PeerLink,
    QuotaUse,
    Refusals,
    ReplicaCounts,
    ReportedStatus,
    ServiceStatus,
    Software,
    StableRoot,
    StoreSize,
    TurnAroundStatus,
    Usage,
    WalTotals,
)
from bft.common.net.remote import Remote
from bft.consensus.replica import Replica
from bft.execution.executor import BatchExecutor
from bft.journal.segments import NotKept
from bft.protocol.contract.state_machine import StateMachine
from bft.protocol.messages import DiskRoom
from bft.protocol.parameters import MS, SECOND
from bft.protocol.samples import Standing
from bft.protocol.values.declarations import declarations_of
from bft.releases.runtime import Runtime
from bft.replica.disk_keeper import DiskKeeper
from bft.replica.first_start import FirstStart
from bft.replica.monitoring.observations import Observations
from bft.replica.monitoring.voting import Voting
from bft.replica.network import Network
from bft.replica.release_keeper import ReleaseKeeper
from bft.replica.rounds.accounts import Account, Resource
from bft.replica.rounds.rounds import Rounds
from bft.replica.scrub import Scrubber
from bft.replica.service_watch import ServiceWatch
from bft.storage.directory import DataDirectory
from bft_crypto.digests import sha256

_WAITS_MAX: Final = 16  # tenants; enough that ten tenants with long queues cannot hide another one


@runtime_checkable
class _Misbehaving(Protocol):
    """A core that lies on purpose.  The node does not import the code that provides one."""

    def misbehaviour(self) -> dict[LieSubject, LieCounts] | None: ...


def longest_waits_ms(waits_ns: dict[str, int]) -> dict[str, int]:
    """Return the wait times in milliseconds of the few tenants that have waited longest, longest first."""
    longest = Counter(waits_ns).most_common(_WAITS_MAX)
    return {tenant: wait_ns // MS for tenant, wait_ns in longest}


def first_to_expire(clients: Iterable[Remote]) -> list[CertificateEnd]:
    """Return the clients whose certificates expire first.

    The limit applies per member, so that one member's clients cannot hide another's.
    """
    of_members: defaultdict[str, dict[str, int]] = defaultdict(dict)
    for client in sorted(clients, key=lambda each: each.not_after):
        ends = of_members[client.subject.member]
        if len(ends) < CERTIFICATES_MAX:
            ends.setdefault(client.subject.name, max(0, client.not_after // SECOND))
    return [CertificateEnd(name=name, not_after=end) for ends in of_members.values() for name, end in ends.items()]


def image_status(config: ReplicaConfig) -> ImageStatus | None:
    """Return the container image that the replica runs and the one that it should run, or None if either is unknown."""
    if not config.image:
        return None
    try:
        wanted = config.wanted_image.read_text(errors="replace").strip()
    except OSError:
        return None
    return ImageStatus(running=config.image, wanted=wanted)


def own_usage() -> Usage | None:
    """Return the resource usage of this process, or None if the system has no /proc."""
    try:
        resident_pages = int(Path("/proc/self/statm").read_bytes().split()[1])
        threads = list(islice(Path("/proc/self/task").iterdir(), THREADS_MAX))
    except OSError:
        return None
    threads_cpu_us = {}
    for thread in threads:
        with suppress(OSError):  # the thread has ended, or the kernel keeps no such statistics
            threads_cpu_us[thread.name] = int((thread / "schedstat").read_bytes().split()[0]) // 1000
    return Usage(
        cpu_us=time.process_time_ns() // 1000,
        threads_cpu_us=threads_cpu_us,
        resident_bytes=resident_pages * mmap.PAGESIZE,
    )


def _account(account: Account) -> dict[str, int]:
    connections, incoming, waiting, outgoing = account.used
    held = {"incoming_bytes": incoming, "waiting_bytes": waiting, "outgoing_bytes": outgoing}
    return {"charged_ms": account.charged_ns // MS, "connections": connections, **held}


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusReport:
    """Builds the status document from the components of one node, without modifying any of them."""

    config: ReplicaConfig
    runtime: Runtime | None
    releases: ReleaseKeeper
    core: Replica
    executor: BatchExecutor
    data: DataDirectory
    scrubber: Scrubber
    network: Network
    rounds: Rounds
    disk: DiskKeeper
    signer: KeySigner
    authenticator: Authenticator
    observations: Observations
    voting: Voting
    watch: ServiceWatch
    first_start: FirstStart
    started_ns: int = field(default_factory=time.monotonic_ns)

    def _software(self) -> Software | None:
        if self.runtime is None:
            return None
        return Software(python=self.runtime.python, code=self.releases.installed_code)

    def _service(self) -> ServiceStatus | None:
        state = self.executor.state
        if not state.calls.typed.is_typed:
            return None
        counts = state.calls.counts
        names = sorted({name for name, _ in counts})[:DECLARED_MAX]
        reports = [] if self.core.repairing else state.reads.migrations()[:DECLARED_MAX]
        return ServiceStatus(
            version=state.in_force.versions.service,
            operations={
                name: OperationCounts(calls=counts[name, True] + counts[name, False], refusals=counts[name, False])
                for name in names
            },
            indexes=_indexes_of(type(state.calls.service), state.in_force.versions.service),
            migrations={
                each.table: MigrationStatus(
                    version=each.version,
                    is_complete=each.is_complete,
                    rows_done=each.rows_done,
                    rows_left=each.rows_left,
                    duplicates=each.duplicates,
                    failing_key=each.failing_key,
                    set_aside=each.set_aside,
                    set_aside_keys=each.set_aside_keys,
                )
                for each in reports
            },
        )

    def document(self) -> ReportedStatus:
        """Return the status without the state's root.  The work for it must not grow with the state or the load."""
        core = self.core
        counters = self.observations.counters
        config = self.config
        state = self.executor.state
        log = self.data.wal
        rounds = self.rounds
        network = self.network
        gate = rounds.gate
        connections = rounds.connections
        revocations = self.executor.admin_commands.revocations.encoded
        refused = {port: dict(listener.refused) for port, listener in network.listeners.items()}
        file_bytes, used_bytes, _ = (0, 0, 0) if self.data.snapshots is None else self.data.snapshots.blocks.sizes
        return ReportedStatus(
            id=core.id,
            cluster=config.cluster.cluster,
            epoch=config.cluster.epoch,
            version=__version__,
            known_execution=str(state.release.known_versions),
            execution=ExecutionVersions(active=str(state.in_force.versions), known=str(state.release.known_versions)),
            runtime=self._software(),
            release=self.releases.status(),
            approved_code=self.releases.code_in_force(),
            service=self._service(),
            service_failures=self.watch.failures(),
            pid=os.getpid(),
            uptime_s=round((time.monotonic_ns() - self.started_ns) / 1e9, 3),
            time=round(time.time(), 3),
            durability=str(config.durability),
            view=core.view,
            primary=core.primary,
            active=core.active,
            obstacle=self.voting.obstacle(),
            not_ready=self.voting.why_not_ready(),
            replicas=ReplicaCounts(
                n=core.n, quorum=core.quorums.quorum, voting=max(self.voting.voters_by_view().values(), default=0)
            ),
            blank_volume=self.first_start.blank_id,
            image=image_status(config),
            last_executed=core.last_executed,
            stable_checkpoint=StableRoot(seq=core.stable.seq, root=core.stable.root.hex()),
            snapshot_seq=rounds.saves.durable,
            scrubs=self.scrubber.passes,
            access=AccessStatus(
                is_controlled=state.in_force.policy.enabled, requires_role=state.in_force.requires_role
            ),
            store=StoreSize(bytes=state.reads.store_bytes, bytes_max=state.in_force.policy.store_bytes_max),
            quotas=self._quotas(),
            proposals=self._proposals(),
            transferring=core.transferring,
            transfer=self.observations.transfer.document(time.monotonic_ns()) if core.transferring else None,
            repairing=core.repairing,
            divergences=counters.divergences,
            recovery_state=core.recovery_state,
            executed_operations=counters.executed_operations,
            executed_requests=counters.executed_requests,
            executed_batches=counters.executed_batches,
            queries=rounds.answers.queries,
            view_changes=counters.view_changes,
            view_change_seconds=round(self.observations.view_change_s, 3),
            view_change_causes=dict(counters.view_change_causes),
            complaints=dict(counters.complaints),
            complaint=None if core.complaint is None else core.complaint.label,
            rejections=dict(counters.rejections),
            invalid_frames=dict(gate.invalid),
            redundant_votes=gate.redundant,
            received_frames=dict(gate.received),
            refused_connections=Refusals(**refused),
            closed_connections=dict(network.closed_for_cause),
            evidence=[
                Accusation(
                    accused=evidence.accused,
                    frame=encode_body(evidence)[1].hex(),
                    time=self.observations.evidence_times.get(evidence.accused, 0),
                )
                for evidence in core.evidence
            ],
            convictions=core.convictions,
            view_events=list(self.observations.view_events),
            settings={key: value_of(self.executor.parameters, key) for key in PROTOCOL},
            misbehaviour=core.misbehaviour() if isinstance(core, _Misbehaving) else None,
            revocations=[(ca.hex(), sha256(signed).hex()) for ca, signed in sorted(revocations.items())],
            turn_around=self._turn_around(),
            peers=self._peers(),
            clients=rounds.accounts.total[Resource.CONNECTIONS],
            clients_max=rounds.accounts.connections_max,
            crowded_identities=connections.crowded_identities(),
            client_wire_versions=dict(Counter(str(each.transport.wire_version) for each in connections.of_clients)),
            certificates=first_to_expire([each.remote for each in connections.of_clients]),
            accounts=self._accounts(),
            queues={
                "strangers": len(network.strangers),
                "rounds_waiting_for_disk": len(rounds.outgoing),
                **core.sizes,
            },
            waits_ms=longest_waits_ms(core.waits_ns(time.monotonic_ns())),
            request_timeout_ms=self.executor.parameters.request_timeout_ns // MS,
            timeout_min_ms=config.timeout_min_ms,
            traffic={port: asdict(settings.traffic) for port, settings in network.settings.items()},
            signatures={"made": self.signer.made, "verified": self.authenticator.verifications},
            rounds=rounds.count,
            frames=gate.received.total(),
            usage=own_usage(),
            delays=self.observations.delays.delays(time.monotonic_ns()),
            phase_us=self.observations.phases.medians_us(),
            disk=DiskStatus(
                free_bytes=self.data.free_bytes,
                journal_bytes=self.rounds.journal.kept.bytes if self.rounds.journal.kept.shares_disk else 0,
                file_bytes=file_bytes,
                free_page_bytes=file_bytes - used_bytes,
                space_low=int(core.disk.own >= DiskRoom.LOW),
                space_tight=int(core.disk.own is DiskRoom.TIGHT),
                writes_refused=int(core.disk.is_low),
                waiting_ms=log.waiting_ns // MS,
            ),
            defragmentation=self.disk.document(),
            wal=WalTotals(syncs=log.syncs, sync_s=round(log.sync_ns / 1e9, 6), bytes=log.bytes_written),
            journal=self._journal(),
            journal_risks=self._journal_risks(),
            history=list(self.observations.history.samples),
        )

    def _turn_around(self) -> TurnAroundStatus | None:
        measured = self.core.turn_around()
        if measured is None:
            return None
        return TurnAroundStatus(
            requests=measured.requests,
            mean_us=measured.mean_ns // 1000,
            tolerated_us=measured.tolerated_ns // 1000,
            lost_percent=100 * measured.lost_ns // measured.lost_max_ns,
        )

    def _peers(self) -> list[PeerLink]:
        now_ns = time.monotonic_ns()
        connections = self.rounds.connections
        heard = self.rounds.prober.heard
        return [
            PeerLink(
                id=peer,
                connected=connections.is_connected(peer),
                error=dialer.last_error,
                address=str(dialer.address),
                dropped_frames=self.rounds.outgoing.dropped[peer],
                wire_version=connections.wire_version(peer),
                silent_ms=(now_ns - heard[peer].arrived_ns) // MS if peer in heard else 0,
                round_trip_ms=self.observations.delays.round_trip_ms(peer, now_ns),
                rejoin_wait_ms=self.core.rejoin_wait_ns(peer, now_ns) // MS,
                clones=tuple(connections.standbys[peer].clone_hosts),
            )
            for peer, dialer in self.network.dialers.items()
        ]

    def standing(self) -> Standing:
        """Return the epoch, the view, the disconnected peers and the accused replicas, for a sample of the history."""
        return (
            self.config.cluster.epoch,
            self.core.view if self.core.active else None,
            tuple(peer for peer in self.network.dialers if not self.rounds.connections.is_connected(peer)),
            tuple(evidence.accused for evidence in self.core.evidence),
        )

    def _journal(self) -> JournalExtent:
        journal = self.rounds.journal
        kept = journal.kept
        interval = journal.kept.segments.interval
        segments = bisect_right(kept.files.firsts, kept.certified.size)
        first = kept.files.firsts[0] if segments else 0
        since_ns = 0
        with suppress(NotKept):
            since_ns = kept.segments.head_from(1).entries[0].time_ns
        missing = kept.certified.size - first + 1 - interval * segments if segments else 0
        return JournalExtent(
            first=first,
            since=since_ns // SECOND,
            last=kept.certified.size,
            missing=missing,
            signed=journal.signatures.size,
            bytes=kept.bytes,
            bytes_max=kept.bytes_max,
            bytes_allowed=kept.allowed_bytes,
            is_full=journal.fetch.lacks_room or (not missing and 10 * kept.bytes >= 9 * kept.allowed_bytes),
            fetched_segments=journal.fetch.fetched,
            damaged_segments=kept.damaged,
            failure=self.data.journal.failure,
        )

    def _journal_risks(self) -> JournalRisks:
        journal = self.rounds.journal
        reports = journal.archives.recent(time.time_ns())
        lags = journal.kept.bytes_after([report.size for report in reports])
        return JournalRisks(
            archives=[
                ArchiveLag(
                    name=name, size=min(size, journal.kept.certified.size), time=time_ns // SECOND, lag_bytes=lag
                )
                for (name, size, time_ns), lag in zip(reports, lags, strict=True)
            ],
            throttled=self.core.journal_guard.reported(time.monotonic_ns())[:THROTTLED_MAX],
            has_all_hashes=journal.hash_fetch.is_whole,
        )

    def _accounts(self) -> dict[str, dict[str, dict[str, int]]]:
        """Describe the accounts of all peers and of the few tenants that use the most."""
        accounts = self.rounds.accounts
        tenants = sorted(accounts.tenants.values(), key=lambda each: (sum(each.used), each.charged_ns), reverse=True)
        return {
            "peers": {each.name: _account(each) for each in accounts.peers.values()},
            "tenants": {each.name: _account(each) for each in tenants[:_WAITS_MAX]},
        }

    def _proposals(self) -> list[OpenProposal]:
        """List the open proposals without their commands, because a policy reveals keys and the port has no login."""
        return [
            OpenProposal(
                digest=proposal.digest.hex(),
                kind=proposal.kind.name.lower(),
                proposer=proposal.proposer,
                approvals=list(proposal.approvals),
                until=proposal.until_ns // SECOND,
            )
            for proposal in self.executor.admin_commands.proposals
            if proposal.is_open(self.executor.time_ns)
        ]

    def _quotas(self) -> list[QuotaUse]:
        """List the usage and limit of each quota on a key prefix, and of the service's own limits."""
        under_prefixes = [
            (prefix.decode(errors="backslashreplace"), unit, used, limit)
            for prefix, usage, limits in self.executor.state.reads.quotas
            for unit, used, limit in zip(usage._fields, usage, limits, strict=True)
            if limit is not None
        ]
        return [
            QuotaUse(scope=scope, unit=unit, used=used, limit=limit)
            for scope, unit, used, limit in (*under_prefixes, *self.executor.state.reads.nearly_full)
        ]


@cache
def _indexes_of(service: type[StateMachine], version: int) -> dict[str, str]:
    """Return the table of each index that exists in this version of the service."""
    declared = declarations_of(service, version)["indexes"]
    tables = [(name, index["table"]) for name, index in declared.items() if not index["retired"]]
    return dict(tables[:DECLARED_MAX])
