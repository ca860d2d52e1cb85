"""The type of a replica's status document.

`bft.node.monitoring.status` writes the document, and `bft.ops.status.replica_status` reads it.
"""

from typing import Annotated, Final, NotRequired, TypeAlias, TypedDict

from msgspec import Meta

from bft.journal.archived import ARCHIVES_MAX
from bft.protocol.samples import SAMPLES_MAX, Sample
from bft.rules.limits import AUTHORITIES_MAX, MEMBERS_MAX, PROPOSALS_PER_MEMBER_MAX, SET_ASIDE_LISTED_MAX

CERTIFICATES_MAX: Final = 16  # per member
DECLARED_MAX: Final = 200  # applies separately to operations, tables and indexes
DISK_HANGS_MS: Final = 2000  # the default request timeout
THROTTLED_MAX: Final = 16
_QUOTAS_MAX: Final = 300  # two units for each quota, plus the service's own limits
_NAME: Final = "[A-Za-z0-9._-]{1,64}"  # no spaces, so that a faulty replica cannot pass a sentence off as a name

Name: TypeAlias = Annotated[str, Meta(pattern=rf"\A{_NAME}\Z")]
AccountName: TypeAlias = Annotated[str, Meta(pattern=rf"\A{_NAME}/?(\+admin)?\Z")]  # see `JournalGuard`
ClientName: TypeAlias = Annotated[str, Meta(pattern=rf"\A{_NAME}(/{_NAME})?\Z")]
Counters: TypeAlias = Annotated[dict[str, int], Meta(max_length=100)]
Revocation: TypeAlias = Annotated[list[str], Meta(max_length=2)]  # the CA's key, and the hash of its list


class ExecutionVersions(TypedDict):
    """The active and the newest known versions of execution, each written like "1.2"."""

    active: str
    known: str


class Software(TypedDict):
    """The Python interpreter and the code that execute the service.  See `Runtime`."""

    python: str
    code: str


class ApprovedTerms(TypedDict):
    """The versions and the declarations with which a successor was approved."""

    versions: str
    declarations_digest: str


class ReleaseStatus(TypedDict):
    """The status of a custom service's release.  See `bft.governance.releases`."""

    code: str  # the digest of the release that the replica runs; "" if its code cannot be a release
    is_bound: bool  # the cluster executes only approved releases
    may_execute: bool
    is_overridden: bool  # the operator lets it execute without an approval
    is_published: bool  # the journal contains the release in force
    successors: list[str]  # approved releases that wait for a quorum to run them
    terms: NotRequired[list[ApprovedTerms]]  # of each successor; release 0.2 does not report them
    warnings: NotRequired[Annotated[list[str], Meta(max_length=8)]]  # about what the digest does not cover; since 0.3
    objection: str  # why version 2 of execution refuses the replica's code, or why it cannot take effect


class OperationCounts(TypedDict):
    """How often an operation was called since the replica started.  `calls` includes the refusals."""

    calls: int
    refusals: int


class MigrationStatus(TypedDict):
    """The progress of a table's migration.  See `bft.service.migrations.Report`."""

    version: int
    is_complete: bool
    rows_done: int
    rows_left: int
    duplicates: int
    failing_key: str
    set_aside: NotRequired[int]  # release 0.2 reports neither this nor the keys
    set_aside_keys: NotRequired[Annotated[list[str], Meta(max_length=SET_ASIDE_LISTED_MAX)]]


class ServiceStatus(TypedDict):
    """The version, operation counts, migrations and indexes of a typed service."""

    version: int
    operations: Annotated[dict[Name, OperationCounts], Meta(max_length=DECLARED_MAX)]
    migrations: Annotated[dict[Name, MigrationStatus], Meta(max_length=DECLARED_MAX)]  # by table
    indexes: NotRequired[Annotated[dict[Name, Name], Meta(max_length=DECLARED_MAX)]]  # the table of each; since 0.3


class Failures(TypedDict):
    """The failures that bugs in the service have caused on one kind of occasion."""

    occasion: Name
    count: int
    latest: str
    age_s: int


class ImageStatus(TypedDict):
    """The container image of a replica on Kubernetes, and the image that was last applied."""

    running: str
    wanted: str


class StableRoot(TypedDict):
    """The sequence number and state root of the stable checkpoint."""

    seq: int
    root: str


class StoreSize(TypedDict):
    """The size of the service's data, and its limit."""

    bytes: int
    bytes_max: int


class QuotaUse(TypedDict):
    """The usage of a quota in one of its units, or of one of the service's own limits."""

    scope: str
    unit: str
    used: int
    limit: int


class OpenProposal(TypedDict):
    """An admin command that is waiting for approvals."""

    digest: str
    kind: str
    proposer: str
    approvals: Annotated[list[str], Meta(max_length=MEMBERS_MAX)]
    until: int


class TransferFigures(TypedDict):
    """The progress of a state transfer."""

    seq: NotRequired[int]
    nodes_received: int
    nodes_wanted: NotRequired[int]
    bytes_received: int
    seconds: NotRequired[float]
    bytes_per_s: float


class Refusals(TypedDict, total=False):
    """The number of refused connections on each port, by reason."""

    peer: Counters | None
    client: Counters | None


class Accusation(TypedDict):
    """Evidence against a replica, encoded as a frame in hexadecimal."""

    accused: int
    frame: str


class PeerLink(TypedDict):
    """The status of the connection to another replica."""

    id: int
    connected: bool
    error: str
    dropped_frames: NotRequired[int]
    wire_version: NotRequired[int | None]  # None while the peer cannot be reached; release 0.1 does not report it


class CertificateEnd(TypedDict):
    """The expiry time of a connected client's certificate."""

    name: ClientName
    not_after: int


class Defragmenting(TypedDict):
    """The status of a defragmentation that an administrator requested."""

    is_running: bool
    failure: str


class JournalExtent(TypedDict):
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


class ArchiveLag(TypedDict):
    """An archive's latest report, and how far the archive lags behind this replica."""

    name: ClientName
    size: int
    time: float
    lag_bytes: int  # the total size of the replica's segments after `size`


class JournalRisks(TypedDict):
    """Indicators that part of the journal might be lost before it is archived."""

    archives: Annotated[list[ArchiveLag], Meta(max_length=ARCHIVES_MAX)]
    throttled: Annotated[list[AccountName], Meta(max_length=THROTTLED_MAX)]  # tenants that have added too much
    has_all_hashes: bool


class ProcessIdentity(TypedDict):
    """The identity of the process that produced the status."""

    id: int
    epoch: int
    pid: int
    cluster: Name


class EssentialStatus(TypedDict):
    """The parts of the status document that commands rely on."""

    id: int
    pid: int
    execution: ExecutionVersions
    runtime: Software | None
    release: ReleaseStatus | None
    approved_code: str
    service: ServiceStatus | None
    service_failures: Annotated[list[Failures], Meta(max_length=8)]
    time: float
    view: int
    primary: int
    active: bool
    last_executed: int
    stable_checkpoint: StableRoot
    state_root: NotRequired[str]  # omitted when the status is collected for metrics
    not_ready: str  # the reason; empty if the replica is ready
    blank_volume: str  # the id of a volume that may still get a first start
    image: ImageStatus | None
    store: StoreSize
    quotas: Annotated[list[QuotaUse], Meta(max_length=_QUOTAS_MAX)]
    proposals: Annotated[list[OpenProposal], Meta(max_length=MEMBERS_MAX * PROPOSALS_PER_MEMBER_MAX)]
    transferring: bool
    transfer: TransferFigures | None
    recovery_state: str
    executed_operations: int
    view_changes: int
    rejections: Counters
    invalid_frames: Counters
    refused_connections: Refusals
    closed_connections: Counters
    convictions: Counters  # by replica
    revocations: Annotated[list[Revocation], Meta(max_length=MEMBERS_MAX * AUTHORITIES_MAX)]
    certificates: Annotated[list[CertificateEnd], Meta(max_length=MEMBERS_MAX * CERTIFICATES_MAX)]
    queues: Counters
    waits_ms: Counters
    request_timeout_ms: int
    timeout_min_ms: int
    disk: Counters
    defragmentation: Defragmenting
    journal: JournalExtent
    journal_risks: JournalRisks | None
    snapshot_seq: int
    phase_us: Counters
    history: Annotated[list[Sample], Meta(max_length=SAMPLES_MAX)]
    peers: list[PeerLink]  # at most one for each replica
    evidence: list[Accusation]  # at most one for each replica


class StatusDocument(ProcessIdentity, EssentialStatus):
    """The complete status document, including the parts that are only meant for metrics and human readers."""

    version: str
    replicas: dict[str, int]  # n, quorum, voting
    uptime_s: float
    durability: str
    scrubs: int
    repairing: bool
    divergences: int
    executed_requests: int
    executed_batches: int
    queries: int
    redundant_votes: int
    received_frames: dict[str, int]
    clients: int
    client_wire_versions: dict[str, int]  # the number of clients' connections, by wire version
    accounts: dict[str, dict[str, dict[str, int]]]
    traffic: dict[str, dict[str, int]]
    signatures: dict[str, int]
    rounds: int
    frames: int
    wal: dict[str, float]
