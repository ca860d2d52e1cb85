"""The verdict on a cluster's health: its progress, its remaining fault tolerance, and its problems."""

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any

from msgspec import to_builtins

from bft.common.config.status import DISK_HANGS_MS, ReportedStatus
from bft.common.quantities import duration_text
from bft.ops.directory import ClusterDirectory
from bft.ops.status.advice import LOCAL, Advice, advice_for
from bft.ops.status.finding import Finding, Kind, listed, named
from bft.ops.status.observation import Observation, answers, check_certificate, denial, observe
from bft.ops.status.participation import Participation, participation_of
from bft.ops.status.releases import is_idle_for_release
from bft.ops.status.service import service_report
from bft.ops.status.slowness import causes_of_slowness
from bft.ops.status.symptoms import find_symptoms
from bft.ops.status.view_changes import is_planned, view_changes_of
from bft.protocol.parameters import MS, Parameters
from bft.protocol.quorum import Quorums
from bft.protocol.voting import Obstacle
from bft.storage.first_start import Marker


@dataclass(frozen=True, slots=True)
class Overdue:
    """Waits that are longer than the request timeout."""

    longest_ms: int
    # Sorted with the longest wait first.  May be empty, because each replica reports only a few tenants.
    tenants_ms: dict[str, int]


def _request_timeout_ms(observations: Sequence[Observation], parameters: Parameters) -> int:
    """Return the request timeout in force, according to f+1 replicas.

    A replica that does not report a timeout is assumed to use the initial value.
    """
    claims = [o.status.request_timeout_ms or parameters.request_timeout_ns // MS for o in observations]
    return Quorums.of(parameters.n).vouched(claims)


def _find_overdue(observations: Sequence[Observation], parameters: Parameters) -> Overdue | None:
    """Return the waits that exceed the request timeout, or None if at most f replicas report such a wait.

    A wait is accepted only if f+1 replicas report one at least that long.  As a result, f faulty replicas can neither
    invent nor hide a wait, and every tenant name that is shown comes from a correct replica.
    """
    reports = [o.status.waits_ms for o in observations]
    quorums = Quorums.of(parameters.n)
    timeout_ms = _request_timeout_ms(observations, parameters)
    longest_ms = quorums.vouched([max(report.values(), default=0) for report in reports])
    if longest_ms <= timeout_ms:
        return None
    waits_ms = {
        tenant: quorums.vouched([report.get(tenant, 0) for report in reports]) for tenant in set().union(*reports)
    }
    tenants = sorted(waits_ms, key=lambda tenant: (-waits_ms[tenant], tenant))
    return Overdue(longest_ms, {tenant: waits_ms[tenant] for tenant in tenants if waits_ms[tenant] > timeout_ms})


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The result of evaluating a cluster's health."""

    progress: bool  #: the cluster can execute requests
    tolerates: int  #: how many more replicas may fail before progress stops
    may_stop: Collection[int]  #: the replicas of which any one may stop without blocking the clients
    summary: str  #: a one-line description of the cluster's condition
    findings: tuple[Finding, ...]  #: every problem that was found
    participation: Participation
    primary: int | None
    overdue: Overdue | None
    is_diverged: bool = False  #: no quorum shares a state; in the doctor's verdict, any states differ

    def found(self, kind: Kind, replica: int | None = None) -> bool:
        """Check for a finding of this kind about `replica`, or about the cluster."""
        return any(finding.kind is kind and finding.replica == replica for finding in self.findings)


def judge(
    observations: Sequence[Observation], parameters: Parameters, unstarted: Collection[int] = (), advice: Advice = LOCAL
) -> Verdict:
    """Evaluate one observation of each replica.  This is a pure function.

    The replicas in `unstarted` are waiting for their first start, although they report that they lost their disks.
    """
    quorums = Quorums.of(parameters.n)
    statuses = answers(observations)
    participation = participation_of(observations, parameters)
    primary = None if participation.view is None else quorums.primary(participation.view)
    halt = _halt(observations, participation, parameters, advice)
    diverged_at = _batch_without_shared_state(statuses, quorums)
    findings = list(find_symptoms(observations, participation, quorums, unstarted, advice))
    overdue = _find_overdue(observations, parameters)
    if overdue:
        findings.append(_long_waits(overdue, _request_timeout_ms(observations, parameters)))
        causes = causes_of_slowness(statuses, quorums)
        findings += causes
        if not halt and not _explain_waits(causes, participation, quorums):
            findings.append(_tenant_or_primary(primary))

    spare = len(participation.reliable) - quorums.quorum
    tolerates = 0
    may_stop: set[int] = set()
    if halt:
        summary = "has not started yet" if unstarted else halt
    elif diverged_at is not None:
        summary = f"has diverged: no quorum shares a state after batch {diverged_at}"
    else:
        tolerates = max(0, min(quorums.f - len(participation.convicted), spare))
        if tolerates:
            may_stop = set(range(quorums.n))
        elif spare >= 0:
            may_stop = set(range(quorums.n)) - participation.sound
        summary = f"makes progress{_flaws(statuses, overdue, tolerates, quorums)}: {_at_work(participation, quorums)}"
    return Verdict(
        progress=not halt,
        tolerates=tolerates,
        may_stop=may_stop,
        summary=summary,
        findings=tuple(findings),
        participation=participation,
        primary=primary,
        overdue=overdue,
        is_diverged=diverged_at is not None,
    )


def judge_with_markers(cluster: ClusterDirectory, observations: Sequence[Observation]) -> Verdict:
    """Evaluate the cluster's health, taking the directory's first-start markers and deployment into account."""
    unstarted = _awaiting_first_start(cluster, observations)
    return judge(observations, cluster.config.parameters, unstarted, advice_for(cluster))


def _awaiting_first_start(cluster: ClusterDirectory, observations: Sequence[Observation]) -> list[int]:
    """Return the replicas that are on blank volumes and whose first-start markers are still in the directory.

    They are waiting for `bft cluster begin`, and would otherwise look as if they had lost their disks.  The list is
    empty once the cluster has a stable checkpoint.
    """
    begins = cluster.config.parameters.begins.seq
    if any(o.status.stable_checkpoint.seq > begins for o in observations):
        return []
    awaiting = []
    for o in observations:
        with suppress(OSError):  # the user may not be allowed to read the replica's directory
            if Marker.of(cluster.replica(o.id)).allows(o.status.blank_volume):
                awaiting.append(o.id)
    return awaiting


def _batch_without_shared_state(statuses: Sequence[ReportedStatus], quorums: Quorums) -> int | None:
    """Return a batch after which no quorum can have the same state, or None if the reports do not prove that.

    A replica that reports no root for a batch is assumed to agree with the largest group.  If that group still is no
    quorum, more than f replicas contradict every root, so two correct replicas differ.  For example, if 0 and 1 agree,
    2 differs and 3 is down or lagging, nothing is proven, because 2 may be lying.
    """
    roots: defaultdict[int, Counter[str]] = defaultdict(Counter)
    for status in statuses:
        has_state = status.last_executed > 0 and not status.transferring and not status.repairing
        if has_state and status.state_root:
            roots[status.last_executed][status.state_root] += 1
    for seq, counts in sorted(roots.items()):
        unknown = quorums.n - counts.total()
        if max(counts.values()) + unknown < quorums.quorum:
            return seq
    return None


def _halt(
    observations: Sequence[Observation], participation: Participation, parameters: Parameters, advice: Advice
) -> str:
    """Return the reason why the cluster cannot execute requests, or "" if it can."""
    quorums = Quorums.of(parameters.n)
    if refused := denial(observations):
        return f"cannot be checked from here: {refused}"
    if len(participation.ordering) < quorums.quorum:
        return _why_no_quorum(observations, participation, quorums)
    primary = quorums.primary(participation.view or 0)
    if primary not in participation.ordering:
        trouble = "does not vote in this view" if primary in participation.obstacles else "does not answer"
        return f"makes no progress until the next view: primary {primary} {trouble}"
    ordering = [o.status for o in observations if o.id in participation.ordering]
    below_watermark = sum(each.last_executed < each.stable_checkpoint.seq + parameters.window for each in ordering)
    if below_watermark < quorums.quorum:
        return (
            f"makes no progress until a checkpoint is stable: {parameters.window} batches were executed since the last "
            f"one; if this persists, fix the service, {advice.resume}"
        )
    return ""


def _why_no_quorum(observations: Sequence[Observation], participation: Participation, quorums: Quorums) -> str:
    answering = len(participation.obstacles)
    if answering < quorums.quorum:
        return f"makes no progress: {answering} of {quorums.n} replicas answer, but {quorums.quorum} are required"
    idle = [o.id for o in observations if is_idle_for_release(o)]
    if len(idle) > quorums.n - quorums.quorum:
        return f"makes no progress: replicas {listed(idle)} do not have the release in force"
    lost = [replica for replica, obstacle in participation.obstacles.items() if obstacle is Obstacle.AMNESIA]
    if len(lost) > quorums.f:
        return (
            f"makes no progress and will not recover automatically: replicas {listed(lost)} report that they lost "
            f"their disks, but at most {quorums.f} can be tolerated; see the manual's troubleshooting page"
        )
    return (
        f"makes no progress now: {len(participation.ordering)} of {quorums.n} replicas work in the same view, but "
        f"{quorums.quorum} are required"
    )


def _flaws(statuses: Sequence[ReportedStatus], overdue: Overdue | None, tolerates: int, quorums: Quorums) -> str:
    flaws = []
    if sum(bool(status.disk.writes_refused) for status in statuses) >= quorums.weak:
        flaws.append("refuses writes that add data")
    if overdue:
        flaws.append("keeps requests waiting too long")
    if tolerates < quorums.f:
        flaws.append(f"tolerates {_further_faults(tolerates)}")
    return f", but {' and '.join(flaws)}" if flaws else ""


def _further_faults(count: int) -> str:
    if count == 0:
        return "no further fault"
    if count == 1:
        return "only 1 further fault"
    return f"only {count} further faults"


def _at_work(participation: Participation, quorums: Quorums) -> str:
    working = len(participation.voting - participation.convicted)
    view = participation.view or 0
    text = f"{working} of {quorums.n} replicas work in view {view}, primary {quorums.primary(view)}"
    if participation.convicted:
        text += f"; proven faulty: {named(sorted(participation.convicted))}"
    return text


# --- long waits


def _long_waits(overdue: Overdue, timeout_ms: int) -> Finding:
    who = ", ".join(
        f"{tenant} for {duration_text(wait_ms / 1e3, rounded=True)}" for tenant, wait_ms in overdue.tenants_ms.items()
    )
    if not who:
        who = (
            f"up to {duration_text(overdue.longest_ms / 1e3, rounded=True)}, but the replicas report different tenants"
        )
    text = f"tenants are waiting longer than the request timeout of {duration_text(timeout_ms / 1e3)}: {who}"
    return Finding(Kind.LONG_WAITS, None, text)


def _explain_waits(causes: Sequence[Finding], participation: Participation, quorums: Quorums) -> bool:
    """Check whether the causes slow down every quorum.  Otherwise a change of primary may still help."""
    unaffected = participation.ordering - {cause.replica for cause in causes}
    kinds = [cause.kind for cause in causes]
    # The links of f replicas can be slow without affecting the others.
    has_slow_network = kinds.count(Kind.SLOW_LINK) > quorums.f * (quorums.n - 1)
    return len(unaffected) < quorums.quorum or has_slow_network or Kind.SLOW_SERVICE in kinds


def _tenant_or_primary(primary: int | None) -> Finding:
    """Describe the two causes of long waits that the replicas cannot measure."""
    return Finding(
        Kind.SLOW_TENANT_OR_PRIMARY,
        None,
        f"either a waiting tenant has queued more expensive work than its fair share, or primary {primary} is slow or "
        "faulty",
        "if the waits persist, reduce the tenant's concurrency, or, if its requests are already few and small, restart "
        f"replica {primary} so that another replica leads",
    )


# --- as JSON


def cluster_status(cluster: ClusterDirectory) -> dict[str, Any]:
    """Query all replicas and return the document that `bft cluster status --json` prints.

    Raises ConfigurationError if the replicas cannot be queried with the available certificate.
    """
    observations = observe(cluster, needs_root=True)
    check_certificate(cluster, observations)
    return describe(cluster, observations)


def describe(cluster: ClusterDirectory, observations: Sequence[Observation]) -> dict[str, Any]:
    """Return the verdict and every replica's own report as a JSON-compatible document."""
    verdict = judge_with_markers(cluster, observations)
    quorums = Quorums.of(cluster.config.parameters.n)
    return {
        "cluster": cluster.config.cluster,
        "epoch": cluster.config.epoch,
        "n": quorums.n,
        "quorum": quorums.quorum,
        "reachable": len(answers(observations)),
        "view": verdict.participation.view,
        "primary": verdict.primary,
        "progress": verdict.progress,
        "diverged": verdict.is_diverged,
        "tolerates": verdict.tolerates,
        "overdue": verdict.overdue and asdict(verdict.overdue),
        "summary": verdict.summary,
        "findings": [str(finding) for finding in verdict.findings],
        "view_changes": [
            {
                "view": change.view,
                "time": change.time,
                "cause": change.cause,
                "planned": is_planned([change.cause]),
            }
            for change in view_changes_of(answers(observations), n=quorums.n)
        ],
        "service": to_builtins(service_report(observations, quorums)),
        "replicas": [to_builtins(_row(cluster, o, verdict.participation)) for o in observations],
    }


def _row(cluster: ClusterDirectory, observation: Observation, participation: Participation) -> dict[str, Any]:
    status = observation.status
    reported = {
        "pid": status.pid,
        "view": status.view,
        "primary": Quorums.of(cluster.config.parameters.n).primary(status.view),
        "active": status.active,
        "last_executed": status.last_executed,
        "stable_checkpoint": status.stable_checkpoint.seq,
        "stable_root": status.stable_checkpoint.root,
        "state_root": status.state_root,
        "runtime": status.runtime,
        "release": status.release,
        "service_failures": status.service_failures,
        "store": status.store,
        "journal": status.journal,
        "journal_risks": status.journal_risks,
        "recovery_state": status.recovery_state,
        "not_ready": status.not_ready,
        "blank_volume": status.blank_volume,
        "image": status.image,
        "executed_operations": status.executed_operations,
        "pending": status.pending,
        "waits_ms": status.waits_ms,
        "phase_us": status.phase_us,
        "view_changes": status.view_changes,
        "view_change_causes": status.view_change_causes,
        "complaint": status.complaint,
        "complaints": status.complaints,
        "rejections": status.rejections,
        "invalid_frames": status.invalid_frames,
        "refused_connections": status.refused_connections,
        "closed_connections": status.closed_connections,
    }
    return {
        "id": observation.id,
        "member": cluster.config.replicas[observation.id].member,
        "address": str(observation.address),
        "reachable": observation.reachable,
        "votes": observation.id in participation.voting,
        "obstacle": participation.obstacles.get(observation.id),
        **(reported if observation.reachable else dict.fromkeys(reported)),
        "disk_hangs": status.disk.waiting_ms >= DISK_HANGS_MS,
        "evidence": [proof.accused for proof in observation.proofs],
        "trouble": observation.trouble,
    }
