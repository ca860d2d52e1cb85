"""Interprets what the replicas report about the releases of a user-defined service."""

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from bft.core.quorum import Quorums
from bft.governance.releases import ReleaseCommand
from bft.ops.status.observation import Observation


class Approved(NamedTuple):
    """The approved releases, as reported by f + 1 replicas and therefore by at least one correct replica."""

    in_force: str
    successors: tuple[str, ...]
    is_published: bool


def approved_releases(observations: Sequence[Observation], quorums: Quorums) -> Approved | None:
    """Return the approved releases, or None if the cluster is not bound to a release or too few replicas agree."""
    bound = [o for o in observations if (o.get("release") or {}).get("is_bound")]
    said = Counter([o.get("approved_code") for o in bound]).most_common(1)
    if not said or said[0][1] < quorums.weak:
        return None
    reports = [o.get("release") for o in bound if o.get("approved_code") == said[0][0]]
    named = Counter([code for report in reports for code in dict.fromkeys(report["successors"])])
    successors = tuple([code for code, count in named.items() if count >= quorums.weak])
    lacking = sum([report["may_execute"] and not report["is_published"] for report in reports])  # others may be behind
    return Approved(said[0][0], successors, is_published=lacking < quorums.weak)


def has_other_terms(command: ReleaseCommand, observations: Sequence[Observation], quorums: Quorums) -> bool:
    """Check whether f + 1 replicas report that the release is approved with other versions or declarations."""
    wanted = {"versions": str(command.versions), "declarations_digest": command.declarations_digest.hex()}
    differing = 0
    for o in observations:
        report = o.get("release") or {}
        terms = dict(zip(report.get("successors", ()), report.get("terms", ()), strict=False))
        if terms.get(command.code, wanted) != wanted:
            differing += 1
    return differing >= quorums.weak


def is_idle_for_release(observation: Observation) -> bool:
    """Check whether the replica reports that it is not executing requests because its release is not approved."""
    return not (observation.get("release") or {}).get("may_execute", True)


def is_overridden_by_others(digest: str, observations: Sequence[Observation], quorums: Quorums) -> bool:
    """Check whether f + 1 replicas, and therefore at least one correct replica, run this release under an override."""
    reports = [o.get("release") or {} for o in observations]
    overridden = [report for report in reports if report.get("is_overridden") and report["code"] == digest]
    return len(overridden) >= quorums.weak


def release_findings(reachable: Sequence[Observation], quorums: Quorums) -> list[str]:
    """Return the problems with releases, each with its remedy."""
    replicas_by_finding: dict[str, list[str]] = {}
    for o in reachable:
        if finding := _of_replica(o):
            replicas_by_finding.setdefault(finding, []).append(str(o.id))
    found = [
        f"at {'replica' if len(replicas) == 1 else 'replicas'} {', '.join(replicas)}, {finding}"
        for finding, replicas in replicas_by_finding.items()
    ]
    approved = approved_releases(reachable, quorums)
    if approved is None:
        return found
    for code in approved.successors:
        running = sum([(o.get("release") or {}).get("code") == code for o in reachable])
        found.append(
            f"the release {code[:12]} is approved and takes effect once {quorums.quorum} replicas run it ({running} so "
            "far); install it and restart the replicas one at a time"
        )
    if not approved.is_published:
        found.append(
            "the release in force is missing from the journal, where auditors need it; run `bft cluster upgrade` to "
            "add it"
        )
    return found


def release_notes(observations: Sequence[Observation], quorums: Quorums) -> list[str]:
    """Return the warnings that f + 1 replicas give about dependencies that the release's digest does not cover."""
    said: Counter[str] = Counter()
    for o in observations:
        said.update(set((o.get("release") or {}).get("warnings", ())))
    return sorted([warning for warning, count in said.items() if count >= quorums.weak])


def _of_replica(observation: Observation) -> str:
    release = observation.get("release")
    if not release:
        return ""
    if release["objection"] and release["may_execute"] and release["code"] in release["successors"]:
        return (
            f"the installed release cannot take effect: {release['objection']}; if the proposal was wrong, propose "
            "the release again with `bft cluster upgrade`"
        )
    if release["objection"]:
        problem = (
            "the installed code cannot be used"
            if release["is_bound"]
            else "version 2 of execution will refuse the service"
        )
        return f"{problem}: {release['objection']}"
    code = release["code"][:12]
    in_force = (observation.get("approved_code") or "")[:12]
    if release["is_overridden"]:
        return (
            f"the operator has overridden the approval, so the release {code} is running instead of {in_force}; get "
            "it approved with `bft cluster upgrade`"
        )
    if not release["may_execute"]:
        return (
            f"nothing is executed because the release {code} is not approved ({in_force} is in force); install an "
            "approved release and restart, or get this one approved with `bft cluster upgrade`"
        )
    return ""
