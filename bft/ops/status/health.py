"""Judges a cluster by the replicas' reports: progress, remaining fault tolerance, and problems.

Up to f replicas may say anything.  So a claim about the cluster counts when f+1 replicas make it, an accusation counts
when its signatures verify, and everything else is shown as a quotation of the reporting replica.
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

UNAPPROVED: Final = "other code than the members approved"
ASK_DOCTOR: Final = "; `bft doctor` names the request and the keys"
STATES_DIFFER: Final = "replicas report different states"
_CLOCKS_APART_S: Final = 10  # replicas refuse proposals from 30 s away; all are asked within a few seconds
_FAILURE_SHOWN_S: Final = 3600
_FAILED: Final = {
    "call": "its client got `internal`; the replica's log has the exception",
    "query": "its client got `internal`; the replica's log has the exception",
    "timer": "a timer is retried until it succeeds; if the number grows, correct the service with a new `version`",
}
_MANY_REJECTIONS: Final = 100  # a second; every view change causes a few


@dataclass(frozen=True, slots=True)
class Verdict:
    """The condition of a cluster."""

    progress: bool  #: the cluster can execute requests
    tolerates: int  #: how many more replicas may fail before progress stops
    summary: str  #: one line
    findings: tuple[str, ...]  #: every problem that was found
    overdue: Overdue | None
    is_diverged: bool = False  #: the doctor has found replicas whose states differ


def cluster_status(cluster: ClusterDirectory) -> dict[str, Any]:
    """Ask all replicas, and return the document of `bft cluster status --json`. Raises ConfigurationError."""
    observations = observe(cluster)
    check_certificate(cluster, observations)
    return describe(cluster, observations)


def describe(cluster: ClusterDirectory, observations: Sequence[Observation]) -> dict[str, Any]:
    """The verdict and every replica's own report, for programs."""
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
    """As `judge`, but a replica whose marker is still in the directory is new, and has not lost its disk."""
    verdict = judge(observations, cluster.config.parameters)
    awaiting = awaiting_first_start(cluster, observations)
    if not awaiting:
        return verdict
    misleading = _recovering([observations[replica] for replica in awaiting])
    findings = [finding for finding in verdict.findings if finding not in misleading]
    for replica in awaiting:
        volume = _quoted(observations[replica].get("blank_volume"))
        findings.append(f"replica {replica} waits for its first start, on volume {volume}")
    findings.append("`bft cluster begin` orders the first start")
    summary = verdict.summary if verdict.progress else "has not begun yet"
    return replace(verdict, summary=summary, findings=tuple(findings))


def judge(observations: Sequence[Observation], parameters: Parameters) -> Verdict:
    """Judge the replicas' statuses together; a pure function."""
    quorums = Quorums.of(parameters.n)
    reachable = [o for o in observations if o.reachable]
    working = _working_view(reachable)
    in_view = [o for o in reachable if o.get("active") and o.get("view") == working and _may_vote(o)]
    refused = denial(observations)
    obstacle = f"cannot be judged from here: {refused}" if refused else _obstacle(reachable, in_view, parameters)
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
        at_work += f"; proven faulty: replica{'s' * (len(convicted) > 1)} {_listed(sorted(convicted))}"
    flaws = ["refuses writes that add data"] if is_refusing else []
    if overdue:
        flaws.append("lets requests wait too long")
        findings += (_causes_of_waits(primary),)
    if tolerates < quorums.f:
        flaws.append(f"tolerates {f'only {tolerates}' if tolerates else 'no'} further fault{'s' * (tolerates > 1)}")
    but = f", but {' and '.join(flaws)}" if flaws else ""
    return Verdict(True, tolerates, f"makes progress{but}: {at_work}", findings, overdue)


def _may_vote(observation: Observation) -> bool:
    return not (observation.get("recovery_state") or observation.disk_hangs or is_idle_for_release(observation))


def _hanging_disks(reachable: Sequence[Observation]) -> list[str]:
    return [
        f"replica {o.id} waits for its disk: a write has not finished for {o.get('disk')['waiting_ms'] // 1000} s"
        for o in reachable
        if o.disk_hangs
    ]


def _low_disks(reachable: Sequence[Observation]) -> list[str]:
    """A finding for each replica with a nearly full disk, and the way out."""
    disks = {o.id: Counter(o.get("disk") or {}) for o in reachable}
    found = [
        f"replica {replica} has {disk['free_bytes'] >> 20} MiB left on its disk, "
        + ("which is nearly full" if disk["space_low"] else "too little for fast writes")
        for replica, disk in disks.items()
        if disk["space_low"] or disk["space_tight"]
    ]
    way_out = (
        "enlarge the disks, or delete data; a delete frees its space only after a compaction, 15 s after "
        "`bft kv compact REVISION` with the revision of a later put"
    )
    return [*found, way_out] if found else []


def _waiting(overdue: Overdue | None, timeout_ms: int) -> list[str]:
    if overdue is None:
        return []
    tenants = ", ".join(f"{tenant} for {wait_ms / 1e3:.1f} s" for tenant, wait_ms in overdue.tenants_ms.items())
    return [
        f"tenants wait longer than the request timeout of {timeout_ms / 1e3:g} s: "
        + (tenants or f"up to {overdue.longest_ms / 1e3:.1f} s, but the replicas name different tenants")
    ]


def _causes_of_waits(primary: int) -> str:
    """Both causes of a long wait in a cluster that works, because no status tells the two apart."""
    return (
        f"either a waiting tenant queues much expensive work and has to take turns, or primary {primary} is slow or "
        "faulty: if the waits last, let the tenant send less at once; if its requests are already few and small, "
        f"restart replica {primary} so that another replica leads"
    )


def _obstacle(reachable: Sequence[Observation], in_view: Sequence[Observation], parameters: Parameters) -> str:
    """Why the cluster executes nothing; "" if nothing is in the way."""
    quorums = Quorums.of(parameters.n)
    if len(reachable) < quorums.quorum:
        return f"makes no progress: {len(reachable)} of {quorums.n} replicas answer, {quorums.quorum} are needed"
    idle = [o.id for o in reachable if is_idle_for_release(o)]
    if len(idle) > quorums.n - quorums.quorum:
        return f"makes no progress: replicas {_listed(idle)} run a release that is not approved"
    if len(in_view) < quorums.quorum:
        lost = _with_amnesia(reachable)
        if len(lost) > quorums.f:
            return (
                f"makes no progress, and none will come by itself: replicas {_listed(lost)} say that they lost their "
                f"disks, {quorums.f} may; docs/operating/troubleshooting.md has the ways out"
            )
        return (
            f"makes no progress now: {len(in_view)} of {quorums.n} replicas work in one view, {quorums.quorum} are "
            "needed"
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
            f"makes no progress until a checkpoint is stable: {parameters.window} batches came after the last one; if "
            "it stays so, correct the service, and then `bft cluster resume --accept-results`"
        )
    return ""


def _listed(replicas: Sequence[int]) -> str:
    return ", ".join(map(str, replicas))


def _quoted(words: str) -> str:
    """Quote a replica's text so that the text cannot end the quotation."""
    return '"' + words.replace('"', "'") + '"'


def _working_view(reachable: Sequence[Observation]) -> int | None:
    """The view in which most replicas work; of several, the highest."""
    views = Counter(o.get("view") for o in reachable if o.get("active") and not o.get("recovery_state"))
    return max(views, key=lambda view: (views[view], view), default=None)


def _unreachable(observations: Sequence[Observation]) -> list[str]:
    return [
        f"replica {o.id} {'cannot be asked' if o.denies_access else 'does not answer'} at {o.asked}: {o.trouble}"
        for o in observations
        if not o.reachable
    ]


def _views(reachable: Sequence[Observation]) -> list[str]:
    changing = [o for o in reachable if not o.get("active")]
    found = [f"replica {o.id} is in a view change, to view {o.get('view')}" for o in changing]
    if len(changing) == 1 and len(reachable) > 1:
        found[0] += "; it is alone: the others follow after 30 s, later (up to an hour) if it was alone before"
    views = {o.id: o.get("view") for o in reachable if o.get("active")}
    if len(set(views.values())) > 1:
        found.append("views differ: " + ", ".join(f"replica {i} in view {view}" for i, view in views.items()))
    return found


def _connections(reachable: Sequence[Observation]) -> list[str]:
    """Missing connections between replicas that both answer; a replica that is down has a separate finding."""
    up = {o.id for o in reachable}
    return [
        f"replica {o.id} reports no connection to replica {peer['id']}"
        + (f": {_quoted(peer['error'])}" if peer["error"] else "")
        for o in reachable
        for peer in o.get("peers") or []
        if not peer["connected"] and peer["id"] in up
    ]


def _clocks(reachable: Sequence[Observation]) -> list[str]:
    """Clocks so far apart that a replica may refuse the proposals of every other replica."""
    times = {o.id: o.get("time") for o in reachable if o.get("time") is not None}
    if not times or max(times.values()) - min(times.values()) < _CLOCKS_APART_S:
        return []
    shown = (f"replica {i} at {datetime.fromtimestamp(time, UTC):%Y-%m-%d %H:%M:%S}" for i, time in times.items())
    return [f"clocks differ, and proposals from far off are refused: {', '.join(shown)}"]


def _behind(reachable: Sequence[Observation], quorums: Quorums) -> list[str]:
    stable = sorted((o.get("stable_checkpoint")["seq"] for o in reachable), reverse=True)
    newest = stable[quorums.f] if len(stable) > quorums.f else 0  # f+1 replicas are so far, so a correct replica is
    found = []
    for o in reachable:
        if o.get("transferring"):
            found.append(f"replica {o.id} fetches the state from its peers{_so_far(o.get('transfer'))}")
        elif o.get("last_executed") < newest:
            found.append(f"replica {o.id} is behind: executed {o.get('last_executed')}, stable is {newest}")
    return found


def _so_far(transfer: dict[str, Any] | None) -> str:
    """How far a state transfer is; "" before the first answer."""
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
    """The replicas that do not vote because of amnesia: the record of earlier votes is lost."""
    recovering = {o.id: o.get("recovery_state") for o in reachable if o.get("recovery_state")}
    if not recovering:
        return []
    from bft.core.recovery.amnesia import LOST  # loads half the core; a healthy cluster's status avoids the cost

    return [replica for replica, why in recovering.items() if why.startswith(LOST)]


def _old_images(reachable: Sequence[Observation]) -> list[str]:
    return [
        f"replica {o.id} runs the image {_quoted(image['running'])}, but {_quoted(image['wanted'])} was applied: its "
        "administrator rolls that out with `bft cluster restart`"
        for o in reachable
        if (image := o.get("image")) and image["running"] != image["wanted"]
    ]


def _runtimes(reachable: Sequence[Observation]) -> list[str]:
    """Replicas that execute a user's service with different Pythons or different code, before any state differs."""
    found = []
    for part, what in (("python", "under different Pythons"), ("code", "with different code")):
        holders: dict[str, list[int]] = {}
        for o in reachable:
            is_judged = part == "code" and (o.get("release") or {}).get("is_bound")  # by `release_findings`
            runtime = o.get("runtime")
            if runtime and not is_judged:
                holders.setdefault(runtime[part], []).append(o.id)
        if len(holders) > 1:
            told = "; ".join(f"{_quoted(said)} at {_listed(held)}" for said, held in holders.items())
            found.append(f"replicas run the service {what} ({told}), so results may differ: install the same on all")
    return found


def approved_code(observations: Sequence[Observation], quorums: Quorums) -> str:
    """The digest of the code in the latest upgrade, if f+1 replicas name the same; otherwise ""."""
    said = Counter([code for o in observations if (code := o.get("approved_code"))])
    return next((str(code) for code, count in said.most_common(1) if count >= quorums.weak), "")


def _unapproved(reachable: Sequence[Observation], quorums: Quorums) -> list[str]:
    approved = approved_code(reachable, quorums)
    others = [o.id for o in reachable if approved and (o.get("runtime") or {}).get("code") != approved]
    if not others or approved_releases(reachable, quorums) is not None:
        return []
    who = f"replicas {_listed(others)} run" if len(others) > 1 else f"replica {others[0]} runs"
    way_out = "install that code, or approve theirs with `bft cluster upgrade`"
    if len({(o.get("runtime") or {}).get("code") for o in reachable}) == 1:
        way_out = "approve theirs with `bft cluster upgrade` if it is meant to run, and otherwise install that code"
    return [f"{who} {UNAPPROVED}, which is {_quoted(approved)}: {way_out}"]


def _failures(reachable: Sequence[Observation], quorums: Quorums) -> list[str]:
    """Exceptions in the service during the last hour.  Only the replica that a client chose may see one in a query."""
    found = []
    for occasion, effect in _FAILED.items():
        reports = {
            o.id: each
            for o in reachable
            for each in o.get("service_failures") or ()
            if each["occasion"] == occasion and each["count"] and each["age_s"] < _FAILURE_SHOWN_S
        }
        if reports:
            counts = sorted([each["count"] for each in reports.values()], reverse=True)
            count = counts[quorums.f] if len(counts) > quorums.f else counts[-1]
            latest = Counter([each["latest"] for each in reports.values()]).most_common(1)[0][0]
            found.append(
                f"the service failed in a {occasion} {f'{count} times' if count > 1 else 'once'}, by the word of "
                f"replica{'s' * (len(reports) > 1)} {_listed(list(reports))}; last {_quoted(latest)}: {effect}"
            )
    return found


def _states(reachable: Sequence[Observation], quorums: Quorums) -> list[str]:
    """Different states after the same batches.  More than f replicas that differ mean that the service is at fault."""
    holders: dict[int, dict[str, list[int]]] = {}
    for o in reachable:
        holders.setdefault(o.get("last_executed"), {}).setdefault(o.get("state_root"), []).append(o.id)
    found = []
    for seq, roots in sorted(holders.items()):
        if len(roots) == 1:
            continue
        told = ", ".join(f"{root[:12]} at {_listed(held)}" for root, held in roots.items())
        differing = sum(map(len, roots.values())) - max(map(len, roots.values()))
        found.append(f"{STATES_DIFFER} after batch {seq}: {told}" + ASK_DOCTOR * (differing > quorums.f))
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
        f"replica {o.id} shows evidence that proves nothing: {o.invalid_evidence}"
        for o in reachable
        if o.invalid_evidence
    ]


def is_stalled(earlier: Sequence[Observation], later: Sequence[Observation], quorums: Quorums) -> bool:
    """Whether f+1 replicas had requests waiting at both observations, and no correct one executed further meanwhile."""
    waiting = [
        after
        for before, after in zip(earlier, later, strict=True)
        if all((o.get("queues") or {}).get("pending") for o in (before, after))
    ]
    # The highest that f+1 replicas reached: f may say anything.
    executed = [
        sorted((o.get("last_executed") or 0 for o in observations), reverse=True)[quorums.f]
        for observations in (earlier, later)
    ]
    return len(waiting) >= quorums.weak and executed[0] == executed[1]


def stuck(earlier: Sequence[Observation], later: Sequence[Observation]) -> list[str]:
    """Replicas that did not proceed between two observations, a second apart, although requests wait."""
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
