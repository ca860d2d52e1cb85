"""The type of a replica's status document.

`bft.replica.monitoring.status` writes the document, and `bft.ops.status.replica_status` reads it.  A field that an
earlier release does not report needs a default.
"""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct
from msgspec.structs import replace

from bft.journal.archived import ARCHIVES_MAX
from bft.journal.sizes import SUFFICIENT_BYTES, UNLIMITED_BYTES
from bft.protocol.rules.limits import (
    AUTHORITIES_MAX,
    MEMBERS_MAX,
    PROPOSALS_PER_MEMBER_MAX,
    REPLICAS_MAX,
    SET_ASIDE_LISTED_MAX,
    SUCCESSORS_MAX,
)
from bft.protocol.samples import SAMPLES_MAX, Sample
from bft.protocol.voting import Obstacle
from bft.state.quotas import Usage as QuotaUsage

CERTIFICATES_MAX: Final = 16  # per member
NAMED_RELEASES_MAX: Final = 16  # by a joiner, which does not know yet which release is in force
DECLARED_MAX: Final = 200  # applies separately to operations, tables and indexes
DISK_HANGS_MS: Final = 2000  # the default request timeout
THREADS_MAX: Final = 64
THROTTLED_MAX: Final = 16
VIEW_EVENTS_MAX: Final = 128
_CLONES_MAX: Final = 16  # per peer
_QUOTAS_MAX: Final = 300  # two units for each quota, plus the service's own limits
_NAME: Final = "[A-Za-z0-9._-]{1,64}"  # no spaces, so that a faulty replica cannot pass a sentence off as a name

Name = Annotated[str, Meta(pattern=rf"\A{_NAME}\Z")]
AccountName = Annotated[str, Meta(pattern=rf"\A{_NAME}/?(\+admin)?\Z")]  # see `JournalGuard`
ClientName = Annotated[str, Meta(pattern=rf"\A{_NAME}(/{_NAME})?\Z")]
Counters = Annotated[dict[str, int], Meta(max_length=100)]
CountersByName = Annotated[dict[str, Counters], Meta(max_length=REPLICAS_MAX)]
IpAddress = Annotated[str, Meta(pattern=r"\A[0-9a-f.:]{2,45}\Z")]
LieSubject = Literal["proposals", "votes", "replies", "other"]
Revocation = tuple[str, str]  # the CA's key, and the hash of its list


class ExecutionVersions(Struct, frozen=True):
    """The active and the newest known versions of execution, each written like "1.2"."""

    active: str = "1.1"
    known: str = "1.1"


class Software(Struct, frozen=True):
    """The Python interpreter and the code that execute the service.  See `Runtime`."""

    python: str
    code: str


class ApprovedTerms(Struct, frozen=True):
    """The versions and the declarations with which a successor was approved."""

    versions: str
    declarations_digest: str


class ReleaseStatus(Struct, frozen=True):
    """The status of a custom service's release.  See `bft.governance.releases`."""

    code: str = ""  # the digest of the installed release; "" if its code cannot be a release
    is_bound: bool = False  # False while the replica waits for a state that names the release in force
    may_execute: bool = True
    is_overridden: bool = False  # the operator has replaced the release in force
    is_published: bool = False  # the journal contains the release in force
    successors: Annotated[list[str], Meta(max_length=SUCCESSORS_MAX)] = []  # approved, until a quorum runs one
    terms: Annotated[list[ApprovedTerms], Meta(max_length=SUCCESSORS_MAX)] = []  # for each successor
    is_confined: bool = False  # the release in force; False too if the replica does not have it
    objection: str = ""  # why the replica's code cannot be a release, or why it cannot take effect
    running: str = ""  # the release that executes the replica's next batch
    obstacle: str = ""  # why it cannot


class OperationCounts(Struct, frozen=True):
    """How often an operation was called since the replica started.  `calls` includes the refusals."""

    calls: int
    refusals: int


class MigrationStatus(Struct, frozen=True):
    """The progress of a table's migration.  See `bft.service.migrations.Report`."""

    version: int
    is_complete: bool
    rows_done: int
    rows_left: int
    duplicates: int
    failing_key: str
    set_aside: int = 0
    set_aside_keys: Annotated[list[str], Meta(max_length=SET_ASIDE_LISTED_MAX)] = []


class ServiceStatus(Struct, frozen=True):
    """The version, operation counts, migrations and indexes of a typed service."""

    version: int
    operations: Annotated[dict[Name, OperationCounts], Meta(max_length=DECLARED_MAX)]
    migrations: Annotated[dict[Name, MigrationStatus], Meta(max_length=DECLARED_MAX)]  # by table
    indexes: Annotated[dict[Name, Name], Meta(max_length=DECLARED_MAX)] = {}  # the table of each


class Failures(Struct, frozen=True):
    """The failures that bugs in the service have caused on one kind of occasion."""

    occasion: Name
    count: int
    latest: str
    age_s: int


class ImageStatus(Struct, frozen=True):
    """The container image of a replica on Kubernetes, and the image that was last applied."""

    running: str
    wanted: str


class StableRoot(Struct, frozen=True):
    """The sequence number and state root of the stable checkpoint."""

    seq: int = 0
    root: str = ""


class AccessStatus(Struct, frozen=True):
    """What the policy in force refuses to a name without any grant."""

    is_controlled: bool
    requires_role: bool  # for the calls of a service of your own that declare none


class StoreSize(Struct, frozen=True):
    """The size of the service's data, and its limit."""

    bytes: int
    bytes_max: int


class QuotaUse(Struct, frozen=True):
    """The usage of a quota in one of its units, or of one of the service's own limits."""

    scope: str
    unit: str
    used: int
    limit: int


class OpenProposal(Struct, frozen=True):
    """An admin command that is waiting for approvals."""

    digest: str
    kind: str
    proposer: str
    approvals: Annotated[list[str], Meta(max_length=MEMBERS_MAX)]
    until: int


class TransferFigures(Struct, frozen=True):
    """The progress of a state transfer."""

    nodes_received: int
    bytes_received: int
    bytes_per_s: float
    seq: int = 0
    nodes_wanted: int = 0
    seconds: float = 0


class Refusals(Struct, frozen=True):
    """The number of refused connections on each port, by reason."""

    peer: Counters | None = None
    client: Counters | None = None


class Accusation(Struct, frozen=True):
    """Evidence against a replica, encoded as a frame in hexadecimal."""

    accused: int
    frame: str
    time: float = 0  # when this replica got the proof, in seconds since 1970; 0 if unknown, as after a restart


class ViewEvent(Struct, frozen=True):
    """The replica started a change to `view`, or entered it."""

    time: float  # seconds since 1970
    view: int
    is_entered: bool
    cause: Name | None = None  # why it started the change, as in `view_change_causes`


class Usage(Struct, frozen=True):
    """The CPU time that the replica's process has used since it started, and its current memory."""

    cpu_us: int
    threads_cpu_us: Annotated[dict[str, int], Meta(max_length=THREADS_MAX)]  # by the id of each running thread
    resident_bytes: int


class LieCounts(Struct, frozen=True):
    """What a deliberately faulty replica did to messages of one subject.  See `bft.sim.behaviours.lie_counter`."""

    altered: int = 0
    delayed: int = 0
    dropped: int = 0
    invented: int = 0
    first_time: float = 0  # seconds since 1970
    last_time: float = 0


class PeerLink(Struct, frozen=True):
    """The status of the connection to another replica."""

    id: int
    connected: bool
    error: str
    dropped_frames: int = 0
    wire_version: int | None = None  # None while the peer cannot be reached
    silent_ms: int = 0  # since the peer's latest probe
    round_trip_ms: int = 0  # recently; 0 if unknown
    rejoin_wait_ms: int = 0  # how much longer the peer has to wait for this replica's help with rejoining
    # The addresses of other processes that are connected with the peer's key.
    clones: Annotated[tuple[IpAddress, ...], Meta(max_length=_CLONES_MAX)] = ()
    address: str = ""  # the address that this replica dials


class CertificateEnd(Struct, frozen=True):
    """The expiry time of a connected client's certificate."""

    name: ClientName
    not_after: int


class Defragmenting(Struct, frozen=True):
    """The status of a defragmentation that an administrator requested."""

    is_running: bool = False
    failure: str = ""


class JournalExtent(Struct, frozen=True):
    """The part of the journal that the replica keeps.  `first` and `since` are 0 if it keeps nothing."""

    first: int
    last: int
    missing: int
    signed: int
    bytes: int
    bytes_max: int
    bytes_allowed: int
    fetched_segments: int
    damaged_segments: int
    since: float
    is_full: bool
    failure: str

    @property
    def has_size(self) -> bool:
        """Whether `bytes_max` is a limit.  Otherwise only the disk limits the journal."""
        return self.bytes_max < UNLIMITED_BYTES

    @property
    def is_cut_short(self) -> bool:
        """Whether the journal is full on a disk that is too small for it."""
        wanted_bytes = self.bytes_max if self.has_size else SUFFICIENT_BYTES
        return self.is_full and self.bytes_allowed < wanted_bytes


class ArchiveLag(Struct, frozen=True):
    """An archive's latest report, and how far the archive lags behind this replica."""

    name: ClientName
    size: int
    time: float
    lag_bytes: int  # the total size of the replica's segments after `size`


class JournalRisks(Struct, frozen=True):
    """Indicators that part of the journal might be lost before it is archived."""

    archives: Annotated[list[ArchiveLag], Meta(max_length=ARCHIVES_MAX)]
    throttled: Annotated[list[AccountName], Meta(max_length=THROTTLED_MAX)]  # tenants that have added too much
    has_all_hashes: bool


class DiskStatus(Struct, frozen=True):
    """The space on the data disk, and the write in progress.  The three flags are 0 or 1."""

    free_bytes: int = 0
    journal_bytes: int = 0  # what the journal can give up on this disk
    file_bytes: int = 0
    free_page_bytes: int = 0
    space_low: int = 0
    space_tight: int = 0
    writes_refused: int = 0
    waiting_ms: int = 0


class WalTotals(Struct, frozen=True):
    """What the replica has written to its WAL since it started."""

    syncs: int = 0
    sync_s: float = 0
    bytes: int = 0


class ReplicaCounts(Struct, frozen=True):
    """The size of the cluster and of a quorum, and the most replicas that this replica hears voting in one view."""

    n: int = 0
    quorum: int = 0
    voting: int = 0


class SlowOperation(Struct, frozen=True):
    """The longest operation of a service that has recently taken far longer than it was charged for."""

    name: str  # empty unless the service is typed
    times_charge: int


class Delays(Struct, frozen=True):
    """Recent measurements of what can slow a replica down.  See `bft.replica.monitoring.delays`."""

    sync_ms: int = 0  # the duration of one sync of the WAL
    cpu_wait_percent: int = 0  # the share of the time in which the replica could have run, but had no CPU
    loop_lag_ms: int = 0  # how late its timers fire
    slow_operation: SlowOperation | None = None
    # The share of the time in which each tenant was throttled in favour of a lighter one.
    throttled_percent: Annotated[dict[AccountName, int], Meta(max_length=THROTTLED_MAX)] = {}


class TurnAroundStatus(Struct, frozen=True):
    """The waits of the tenant that has lost most time in this term.  See `bft.consensus.liveness.terms`."""

    requests: int = 0  # how many were measured
    mean_us: int = 0
    tolerated_us: int = 0  # 0 in a trial, which loses no time either
    lost_percent: int = 0  # of the lost time at which the backup complains


class ProcessStatus(Struct, frozen=True, kw_only=True):
    """The status of any replica's process, even one that is waiting to be added or has been removed."""

    id: int
    cluster: Name = ""
    epoch: int = 0
    pid: int = 0
    version: str = ""  # the release of bft
    known_execution: str = ""  # the newest versions of execution that it supports
    uptime_s: float = 0
    obstacle: Obstacle | None = None  # None if the replica votes
    not_ready: str = ""  # the reason; empty if the replica is ready
    recovery_state: str = ""
    blank_volume: str = ""  # the id of a volume that may still get a first start
    offered_releases: Annotated[list[str], Meta(max_length=NAMED_RELEASES_MAX)] = []  # those of a joiner


class ReportedStatus(ProcessStatus, frozen=True, kw_only=True):
    """The status of a replica of the current epoch."""

    omits_keys: bool = False  # whether `without_keys` has removed anything

    # --- the protocol
    time: float | None = None
    view: int = 0
    primary: int = 0
    active: bool = False
    complaint: str | None = None  # why the replica is complaining about the primary
    replicas: ReplicaCounts = ReplicaCounts()
    last_executed: int = 0
    stable_checkpoint: StableRoot = StableRoot()
    state_root: str | None = None  # after `last_executed`; None if it was neither required nor cheap to compute
    transferring: bool = False
    transfer: TransferFigures | None = None
    repairing: bool = False
    request_timeout_ms: int = 0
    timeout_min_ms: int = 0
    turn_around: TurnAroundStatus | None = None  # None on the primary, and without a recent measurement
    peers: Annotated[list[PeerLink], Meta(max_length=REPLICAS_MAX)] = []  # at most one for each replica
    evidence: Annotated[list[Accusation], Meta(max_length=REPLICAS_MAX)] = []  # at most one for each replica
    convictions: Annotated[dict[int, int], Meta(max_length=REPLICAS_MAX)] = {}  # the batch, by replica
    view_events: Annotated[list[ViewEvent], Meta(max_length=VIEW_EVENTS_MAX)] = []  # the latest, oldest first
    settings: Counters = {}  # the value in force for each key of `[protocol]`
    misbehaviour: dict[LieSubject, LieCounts] | None = None  # None unless the replica was started with a behaviour

    # --- the service and its administration
    execution: ExecutionVersions = ExecutionVersions()
    runtime: Software | None = None
    release: ReleaseStatus | None = None
    approved_code: str = ""
    image: ImageStatus | None = None
    service: ServiceStatus | None = None
    service_failures: Annotated[list[Failures], Meta(max_length=8)] = []
    access: AccessStatus | None = None
    store: StoreSize | None = None
    quotas: Annotated[list[QuotaUse], Meta(max_length=_QUOTAS_MAX)] = []
    proposals: Annotated[list[OpenProposal], Meta(max_length=MEMBERS_MAX * PROPOSALS_PER_MEMBER_MAX)] = []
    revocations: Annotated[list[Revocation], Meta(max_length=MEMBERS_MAX * AUTHORITIES_MAX)] = []

    # --- the clients
    clients: int = 0
    clients_max: int = 0
    crowded_identities: Annotated[dict[ClientName, int], Meta(max_length=100)] = {}  # their connections
    client_wire_versions: Counters = {}  # the number of clients' connections, by wire version
    certificates: Annotated[list[CertificateEnd], Meta(max_length=MEMBERS_MAX * CERTIFICATES_MAX)] = []
    accounts: Annotated[dict[str, CountersByName], Meta(max_length=2)] = {}  # one entry for peers, and one for tenants
    queues: Counters = {}
    waits_ms: Counters = {}

    # --- the disk
    durability: str = ""
    disk: DiskStatus = DiskStatus()
    wal: WalTotals = WalTotals()
    snapshot_seq: int = 0
    defragmentation: Defragmenting = Defragmenting()
    journal: JournalExtent | None = None
    journal_risks: JournalRisks | None = None

    # --- counts since the start
    executed_operations: int = 0
    executed_requests: int = 0
    executed_batches: int = 0
    queries: int = 0
    view_changes: int = 0
    view_change_seconds: float = 0.0  # the time spent in them
    view_change_causes: Counters = {}
    complaints: Counters = {}  # by cause
    divergences: int = 0
    scrubs: int = 0
    rounds: int = 0
    frames: int = 0
    redundant_votes: int = 0
    rejections: Counters = {}
    received_frames: Counters = {}
    invalid_frames: Counters = {}
    refused_connections: Refusals = Refusals()
    closed_connections: Counters = {}
    traffic: CountersByName = {}
    signatures: Counters = {}

    # --- timings
    usage: Usage | None = None
    delays: Delays = Delays()
    phase_us: Counters = {}
    history: Annotated[list[Sample], Meta(max_length=SAMPLES_MAX)] = []

    @property
    def pending(self) -> int:
        """The number of requests that are waiting to be executed."""
        return self.queues.get("pending", 0)

    def without_keys(self) -> ReportedStatus:
        """Return the status for a page without a login.  It names no rows, and numbers the quotas' prefixes."""
        numbers: dict[str, int] = {}
        quotas = []
        for quota in self.quotas:
            if quota.unit in QuotaUsage._fields:  # the scope of any other limit is a tenant
                number = numbers.setdefault(quota.scope, len(numbers) + 1)
                quotas.append(replace(quota, scope=f"prefix {number}"))
            else:
                quotas.append(quota)
        service = self.service
        if service is not None:
            migrations = {
                table: replace(each, failing_key="", set_aside_keys=[]) for table, each in service.migrations.items()
            }
            service = replace(service, migrations=migrations)
        if (quotas, service) == (self.quotas, self.service):
            return self
        return replace(self, quotas=quotas, service=service, omits_keys=True)
