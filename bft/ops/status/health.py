"""Evaluates a cluster's health from the replicas' reports: progress, remaining fault tolerance, and problems.

Up to f replicas may lie.  A claim about the cluster is therefore accepted only if f+1 replicas make it, and an
accusation only if its signatures verify.  Everything else is shown as a quotation from the reporting replica.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from typing import Any, Final

from bft.core.quorum import Quorums
from bft.ops.directory import ClusterDirectory
from bft.ops.status.first_start import awaiting_first_start
from bft.ops.status.observation import Observation, check_certificate, denial, observe
from bft.ops.status.releases import approved_releases, is_idle_for_release, release_findings
from bft.ops.status.service import migration_findings, service_report
from bft.ops.status.waits import Overdue, find_overdue, request_timeout_ms
from bft.protocol.parameters import Parameters

UNAPPROVED: Final = "code that the members have not approved"
ASK_DOCTOR: Final = "; run `bft doctor` to find the request and the keys"
STATES_DIFFER: Final = "replicas report different states"
_CLOCKS_APART_S: Final = 10  # replicas refuse proposals that are 30 s off; querying all replicas takes a few seconds
_FAILURE_SHOWN_S: Final = 3600
_FAILED: Final = {
    "call": "the client received the error `internal`; see the replica's log for the exception",
    "query": "the client received the error `internal`; see the replica's log for the exception",
    "timer": (
        "a timer is retried until it succeeds; if the count keeps growing, fix the service in a new `version`; the "
        "attempts of a migration to convert a failing row are counted here too"
    ),
}
_MANY_REJECTIONS: Final = 100  # per second; every view change causes a few


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of evaluating a cluster's health."""

    progress: bool  #: the cluster can execute requests
    tolerates: int  #: how many more replicas may fail before progress stops
    summary: str  #: a one-line description of the cluster's condition
    findings: tuple[str, ...]  #: every problem that was found
    overdue: Overdue | None
    is_diverged: bool = False  #: the doctor has found replicas whose states differ


def cluster_status(cluster: ClusterDirectory) -> dict[str, Any]:
    """Query all replicas and return the document that `bft cluster status --json` prints.

    Raises ConfigurationError if the replicas cannot be queried with the available certificate.
    """
    observations = observe(cluster)
    check_certificate(cluster, observations)
    return describe(cluster, observations)


def describe(cluster: ClusterDirectory, observations: Sequence[Observation]) -> dict[str, Any]:
    """Return the verdict and every replica's own report as a JSON-compatible document."""
    verdict = judge_with_markers(cluster, observations)
    quorums = Quorums.of(cluster.config.parameters.n)
    rows = [o.row(quorums) | {"member": cluster.config.replicas[o.id].member} for o in observations]
    view = _working_view([o for o in observations if o.reachable])
    return {
        "cluster": cluster.config.cluster,
        "epoch": cluster.config.epoch,
        "n": len(rows),
        "quorum": quorums.quorum,
        "reachable": sum(row["reachable"] for row in rows),
        "view": view,  # the view of most working replicas
        "primary": None if view is None else quorums.primary(view),
        "progress": verdict.progress,
        "tolerates": verdict.tolerates,
        "overdue": verdict.overdue and asdict(verdict.overdue),
        "summary": verdict.summary,
        "findings": verdict.findings,
        "service": service_report(observations, quorums),
        "replicas": rows,
    }


def judge_with_markers(cluster: ClusterDirectory, observations: Sequence[Observation]) -> Verdict:
    """Evaluate the cluster's health, taking the first-start markers in the directory into account.

    Unlike `judge`, this reports a replica whose marker is still present as new rather than as having lost its disk.
    """
    verdict = judge(observations, cluster.config.parameters)
    awaiting = awaiting_first_start(cluster, observations)
    if not awaiting:
        return verdict
    misleading = _recovering([observations[replica] for replica in awaiting])
    findings = [finding for finding in verdict.findings if finding not in misleading]
    for replica in awaiting:
        volume = _quoted(observations[replica].get("blank_volume"))
        findings.append(f"replica {replica} is waiting for its first start on volume {volume}")
    findings.append("run `bft cluster begin` to authorise the first start")
    summary = verdict.summary if verdict.progress else "has not started yet"
    return replace(verdict, summary=summary, findings=tuple(findings))


def judge(observations: Sequence[Observation], parameters: Parameters) -> Verdict:
    """Evaluate the cluster's health from the replicas' statuses.  This is a pure function."""
    quorums = Quorums.of(parameters.n)
    reachable = [o for o in observations if o.reachable]
    working = _working_view(reachable)
    in_view = [o for o in reachable if o.get("active") and o.get("view") == working and _may_vote(o)]
    refused = denial(observations)
    obstacle = f"cannot be checked from here: {refused}" if refused else _obstacle(reachable, in_view, parameters)
    overdue = find_overdue(observations, parameters)
    is_refusing = sum(bool((o.get("disk") or {}).get("writes_refused")) for o in reachable) >= quorums.weak
    findings = (
        *_unreachable(observations),
        *_hanging_disks(reachable),
        *_low_disks(reachable),
        *_views(reachable),
        *_connections(reachable),
        *_clocks(reachable),
        *_recovering(reachable),
        *_behind(reachable, quorums),
        *_old_images(reachable),
        *_runtimes(reachable),
        *_unapproved(reachable, quorums),
        *release_findings(reachable, quorums),
        *migration_findings(reachable, quorums),
        *_failures(reachable, quorums),
        *_states(reachable, quorums),
        *_convicted(reachable),
        *_waiting(overdue, request_timeout_ms(observations, parameters)),
    )
    if obstacle:
        return Verdict(False, 0, obstacle, findings, overdue)
    convicted = {proof.accused for o in reachable for proof in o.proofs}
    sound = [o for o in in_view if o.id not in convicted and not o.get("transferring")]
    tolerates = max(0, min(quorums.f - len(convicted), len(sound) - quorums.quorum))
    primary = quorums.primary(working or 0)
    honest = sum(o.id not in convicted for o in in_view)
    at_work = f"{honest} of {quorums.n} replicas work in view {working}, primary {primary}"
    if convicted:
        at_work += f"; proven faulty: {_replicas(sorted(convicted))}"
    flaws = ["refuses writes that add data"] if is_refusing else []
    if overdue:
        flaws.append("keeps requests waiting too long")
        findings += (_causes_of_waits(primary),)
    if tolerates < quorums.f:
        flaws.append(f"tolerates {_further_faults(tolerates)}")
    but = f", but {' and '.join(flaws)}" if flaws else ""
    return Verdict(True, tolerates, f"makes progress{but}: {at_work}", findings, overdue)


def _further_faults(count: int) -> str:
    if count == 0:
        return "no further fault"
    if count == 1:
        return "only 1 further fault"
    return f"only {count} further faults"


def _may_vote(observation: Observation) -> bool:
    return not (observation.get("recovery_state") or observation.disk_hangs or is_idle_for_release(observation))


def _hanging_disks(reachable: Sequence[Observation]) -> list[str]:
    return [
        f"replica {o.id} is waiting for its disk: a write has been pending for {o.get('disk')['waiting_ms'] // 1000} s"
        for o in reachable
        if o.disk_hangs
    ]


def _low_disks(reachable: Sequence[Observation]) -> list[str]:
    """Return a finding for each replica with a nearly full disk, followed by the remedy."""
    disks = {o.id: Counter(o.get("disk") or {}) for o in reachable}
    found = [
        f"replica {replica} has {disk['free_bytes'] >> 20} MiB left on its disk, "
        + ("which is nearly full" if disk["space_low"] else "which is too little for fast writes")
        for replica, disk in disks.items()
        if disk["space_low"] or disk["space_tight"]
    ]
    way_out = (
        "enlarge the disks or delete data; the space of deleted data is only freed 15 s after you run "
        "`bft kv compact REVISION` with the revision of a later put"
    )
    return [*found, way_out] if found else []


def _waiting(overdue: Overdue | None, timeout_ms: int) -> list[str]:
    if overdue is None:
        return []
    tenants = ", ".join(f"{tenant} for {wait_ms / 1e3:.1f} s" for tenant, wait_ms in overdue.tenants_ms.items())
    return [
        f"tenants are waiting longer than the request timeout of {timeout_ms / 1e3:g} s: "
        + (tenants or f"up to {overdue.longest_ms / 1e3:.1f} s, but the replicas report different tenants")
    ]


def _causes_of_waits(primary: int) -> str:
    """Describe both possible causes of long waits in a working cluster, because the status cannot tell them apart."""
    return (
        f"either a waiting tenant has queued more expensive work than its fair share, or primary {primary} is slow or "
        "faulty; if the waits persist, reduce the tenant's concurrency, or, if its requests are already few and small, "
        f"restart replica {primary} so that another replica leads"
    )


def _obstacle(reachable: Sequence[Observation], in_view: Sequence[Observation], parameters: Parameters) -> str:
    """Return the reason why the cluster cannot execute requests, or "" if it can."""
    quorums = Quorums.of(parameters.n)
    if len(reachable) < quorums.quorum:
        return f"makes no progress: {len(reachable)} of {quorums.n} replicas answer, but {quorums.quorum} are required"
    idle = [o.id for o in reachable if is_idle_for_release(o)]
    if len(idle) > quorums.n - quorums.quorum:
        return f"makes no progress: replicas {_listed(idle)} run a release that is not approved"
    if len(in_view) < quorums.quorum:
        lost = _with_amnesia(reachable)
        if len(lost) > quorums.f:
            return (
                f"makes no progress and will not recover automatically: replicas {_listed(lost)} report that they lost "
                f"their disks, but at most {quorums.f} can be tolerated; see docs/operating/troubleshooting.md"
            )
        return (
            f"makes no progress now: {len(in_view)} of {quorums.n} replicas work in the same view, but "
            f"{quorums.quorum} are required"
        )
    primary = quorums.primary(in_view[0].get("view"))
    if primary not in {o.id for o in in_view}:
        trouble = "does not vote in this view" if primary in {o.id for o in reachable} else "does not answer"
        return f"makes no progress until the next view: primary {primary} {trouble}"
    below_high_watermark = [
        o for o in in_view if o.get("last_executed") < o.get("stable_checkpoint")["seq"] + parameters.window
    ]
    if len(below_high_watermark) < quorums.quorum:
        return (
            f"makes no progress until a checkpoint is stable: {parameters.window} batches were executed since the last "
            "one; if this persists, fix the service and then run `bft cluster resume --accept-results`"
        )
    return ""


def _listed(replicas: Sequence[int]) -> str:
    return ", ".join(map(str, replicas))


def _replicas(replicas: Sequence[int]) -> str:
    noun = "replicas" if len(replicas) > 1 else "replica"
    return f"{noun} {_listed(replicas)}"


def _quoted(words: str) -> str:
    """Put a replica's text in quotes, in such a way that the text cannot close them."""
    return '"' + words.replace('"', "'") + '"'


def _working_view(reachable: Sequence[Observation]) -> int | None:
    """Return the view in which the most replicas are active.  In a tie, the highest view wins."""
    views = Counter(o.get("view") for o in reachable if o.get("active") and not o.get("recovery_state"))
    return max(views, key=lambda view: (views[view], view), default=None)


def _unreachable(observations: Sequence[Observation]) -> list[str]:
    return [
        f"replica {o.id} {'cannot be queried' if o.denies_access else 'does not answer'} at {o.asked}: {o.trouble}"
        for o in observations
        if not o.reachable
    ]


def _views(reachable: Sequence[Observation]) -> list[str]:
    changing = [o for o in reachable if not o.get("active")]
    found = [f"replica {o.id} is in a view change to view {o.get('view')}" for o in changing]
    if len(changing) == 1 and len(reachable) > 1:
        found[0] += "; it is alone, so the others will follow after 30 s, or up to an hour if this has happened before"
    views = {o.id: o.get("view") for o in reachable if o.get("active")}
    if len(set(views.values())) > 1:
        found.append("views differ: " + ", ".join(f"replica {i} in view {view}" for i, view in views.items()))
    return found


def _connections(reachable: Sequence[Observation]) -> list[str]:
    """Report missing connections between replicas that both answer.  A replica that is down has its own finding."""
    up = {o.id for o in reachable}
    return [
        f"replica {o.id} reports no connection to replica {peer['id']}"
        + (f": {_quoted(peer['error'])}" if peer["error"] else "")
        for o in reachable
        for peer in o.get("peers") or []
        if not peer["connected"] and peer["id"] in up
    ]


def _clocks(reachable: Sequence[Observation]) -> list[str]:
    """Report clocks that are so far apart that a replica may refuse the proposals of every other replica."""
    times = {o.id: o.get("time") for o in reachable if o.get("time") is not None}
    if not times or max(times.values()) - min(times.values()) < _CLOCKS_APART_S:
        return []
    shown = (f"replica {i} at {datetime.fromtimestamp(time, UTC):%Y-%m-%d %H:%M:%S}" for i, time in times.items())
    return [f"clocks differ, and replicas refuse proposals whose time is too far from their own: {', '.join(shown)}"]


def _behind(reachable: Sequence[Observation], quorums: Quorums) -> list[str]:
    stable = [o.get("stable_checkpoint")["seq"] for o in reachable]
    newest = quorums.vouched(stable) if len(stable) > quorums.f else 0
    found = []
    for o in reachable:
        if o.get("transferring"):
            found.append(f"replica {o.id} is fetching the state from its peers{_so_far(o.get('transfer'))}")
        elif o.get("last_executed") < newest:
            found.append(
                f"replica {o.id} is behind: it has executed batch {o.get('last_executed')}, but checkpoint {newest} is "
                "already stable"
            )
    return found


def _so_far(transfer: dict[str, Any] | None) -> str:
    """Describe the progress of a state transfer.  Returns "" until the first answer has arrived."""
    if transfer is None:
        return ""
    return (
        f": {transfer['nodes_received']} nodes, {transfer['bytes_received'] / 1e6:.1f} MB so far, "
        f"{transfer['bytes_per_s'] / 1e6:.1f} MB/s"
    )


def _recovering(reachable: Sequence[Observation]) -> list[str]:
    return [
        f"replica {o.id} does not vote: {_quoted(o.get('recovery_state'))}"
        for o in reachable
        if o.get("recovery_state")
    ]


def _with_amnesia(reachable: Sequence[Observation]) -> list[int]:
    """Return the replicas that do not vote because of amnesia, that is, because they lost their earlier votes."""
    recovering = {o.id: o.get("recovery_state") for o in reachable if o.get("recovery_state")}
    if not recovering:
        return []
    from bft.core.recovery.amnesia import LOST  # loads half the core; a healthy cluster's status avoids the cost

    return [replica for replica, why in recovering.items() if why.startswith(LOST)]


def _old_images(reachable: Sequence[Observation]) -> list[str]:
    found = []
    for o in reachable:
        image = o.get("image")
        if image and image["running"] != image["wanted"]:
            found.append(
                f"replica {o.id} runs the image {_quoted(image['running'])}, but {_quoted(image['wanted'])} was "
                "applied; its administrator can roll out the new image with `bft cluster restart`"
            )
    return found


def _runtimes(reachable: Sequence[Observation]) -> list[str]:
    """Report replicas that run a user's service with different Pythons or code, even before their states differ."""
    found = []
    for part, what in (("python", "under different Python versions"), ("code", "with different code")):
        holders: dict[str, list[int]] = {}
        for o in reachable:
            is_judged = part == "code" and (o.get("release") or {}).get("is_bound")  # by `release_findings`
            runtime = o.get("runtime")
            if runtime and not is_judged:
                holders.setdefault(runtime[part], []).append(o.id)
        if len(holders) > 1:
            told = "; ".join(f"{_quoted(said)} at {_listed(held)}" for said, held in holders.items())
            found.append(
                f"replicas run the service {what} ({told}), so results may differ; install the same version on all "
                "replicas"
            )
    return found


def approved_code(observations: Sequence[Observation], quorums: Quorums) -> str:
    """Return the digest of the code in the latest upgrade if f+1 replicas agree on it, and "" otherwise."""
    said = Counter([o.get("approved_code") for o in observations if o.get("approved_code")])
    return next((str(code) for code, count in said.most_common(1) if count >= quorums.weak), "")


def _unapproved(reachable: Sequence[Observation], quorums: Quorums) -> list[str]:
    approved = approved_code(reachable, quorums)
    others = [o.id for o in reachable if approved and (o.get("runtime") or {}).get("code") != approved]
    if not others or approved_releases(reachable, quorums) is not None:
        return []
    who = f"replicas {_listed(others)} run" if len(others) > 1 else f"replica {others[0]} runs"
    way_out = "install the approved code, or approve the running code with `bft cluster upgrade`"
    if len({(o.get("runtime") or {}).get("code") for o in reachable}) == 1:
        way_out = "if this is intended, approve it with `bft cluster upgrade`; otherwise install the approved code"
    return [f"{who} {UNAPPROVED} (they approved {_quoted(approved)}); {way_out}"]


def _failures(reachable: Sequence[Observation], quorums: Quorums) -> list[str]:
    """Report exceptions that the service raised during the last hour.

    An exception in a query may be seen only by the replica that the client chose.
    """
    found = []
    for occasion, effect in _FAILED.items():
        reports = {
            o.id: each
            for o in reachable
            for each in o.get("service_failures") or ()
            if each["occasion"] == occasion and each["count"] and each["age_s"] < _FAILURE_SHOWN_S
        }
        if reports:
            counts = [each["count"] for each in reports.values()]
            count = quorums.vouched(counts) if len(counts) > quorums.f else min(counts)
            latest = Counter([each["latest"] for each in reports.values()]).most_common(1)[0][0]
            times = f"{count} times" if count > 1 else "once"
            found.append(
                f"the service failed in a {occasion} {times} according to {_replicas(list(reports))}, most recently "
                f"with {_quoted(latest)}: {effect}"
            )
    return found


def _states(reachable: Sequence[Observation], quorums: Quorums) -> list[str]:
    """Report different states after the same batch.  If more than f replicas differ, the service is at fault."""
    holders: dict[int, dict[str, list[int]]] = {}
    for o in reachable:
        holders.setdefault(o.get("last_executed"), {}).setdefault(o.get("state_root"), []).append(o.id)
    found = []
    for seq, roots in sorted(holders.items()):
        if len(roots) == 1:
            continue
        told = ", ".join(f"{root[:12]} at {_listed(held)}" for root, held in roots.items())
        differing = sum(map(len, roots.values())) - max(map(len, roots.values()))
        finding = f"{STATES_DIFFER} after batch {seq}: {told}"
        if differing > quorums.f:
            finding += ASK_DOCTOR
        found.append(finding)
    return found


def _convicted(reachable: Sequence[Observation]) -> list[str]:
    holders: dict[int, list[int]] = {}
    for o in reachable:
        for proof in o.proofs:
            holders.setdefault(proof.accused, []).append(o.id)
    proven = [
        f"replica {accused} is proven faulty (evidence at {_listed(held)}): see `bft evidence list`"
        for accused, held in sorted(holders.items())
    ]
    return proven + [
        f"replica {o.id} presented invalid evidence: {o.invalid_evidence}" for o in reachable if o.invalid_evidence
    ]


def is_stalled(earlier: Sequence[Observation], later: Sequence[Observation], quorums: Quorums) -> bool:
    """Check whether f+1 replicas had pending requests at both observations while no correct replica made progress."""
    waiting = [
        after
        for before, after in zip(earlier, later, strict=True)
        if all((o.get("queues") or {}).get("pending") for o in (before, after))
    ]
    executed_earlier = quorums.vouched([o.get("last_executed") or 0 for o in earlier])
    executed_later = quorums.vouched([o.get("last_executed") or 0 for o in later])
    return len(waiting) >= quorums.weak and executed_earlier == executed_later


def stuck(earlier: Sequence[Observation], later: Sequence[Observation]) -> list[str]:
    """Report replicas that executed nothing between two observations a second apart, despite pending requests."""
    found = []
    for before, after in zip(earlier, later, strict=True):
        if not (before.reachable and after.reachable):
            continue
        queues = after.get("queues") or {}
        pending = queues.get("pending", 0)
        if pending and before.get("last_executed") == after.get("last_executed"):
            found.append(f"replica {after.id} has {pending} requests waiting and executed none within a second")
        for reason, count in sorted((after.get("rejections") or {}).items()):
            new = count - (before.get("rejections") or {}).get(reason, 0)
            if new > _MANY_REJECTIONS:
                found.append(f"replica {after.id} rejected {new} messages within a second: {_quoted(reason)}")
    return found
