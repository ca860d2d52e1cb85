"""What the replicas report about the releases of a service of one's own."""

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from bft.core.quorum import Quorums
from bft.ops.status.observation import Observation


class Approved(NamedTuple):
    """What f + 1 replicas report, and so at least one correct replica."""

    in_force: str
    successors: tuple[str, ...]
    is_published: bool


def approved_releases(observations: Sequence[Observation], quorums: Quorums) -> Approved | None:
    """None if the cluster binds no release, or too few replicas answer alike."""
    bound = [o for o in observations if (o.get("release") or {}).get("is_bound")]
    said = Counter([o.get("approved_code") for o in bound]).most_common(1)
    if not said or said[0][1] < quorums.weak:
        return None
    reports = [o.get("release") for o in bound if o.get("approved_code") == said[0][0]]
    named = Counter([code for report in reports for code in dict.fromkeys(report["successors"])])
    successors = tuple([code for code, count in named.items() if count >= quorums.weak])
    lacking = sum([report["may_execute"] and not report["is_published"] for report in reports])  # others may be behind
    return Approved(said[0][0], successors, is_published=lacking < quorums.weak)


def is_idle_for_release(observation: Observation) -> bool:
    """Whether the replica says that it executes nothing, because its release is not approved."""
    return not (observation.get("release") or {}).get("may_execute", True)


def release_findings(reachable: Sequence[Observation], quorums: Quorums) -> list[str]:
    """The problems with releases, each with its remedy."""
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
            f"the release {code[:12]} is approved, and takes effect once {quorums.quorum} replicas run it; {running} "
            "do so far: install it, and restart the replicas one after another"
        )
    if not approved.is_published:
        found.append("the journal lacks the release in force, which an auditor needs: `bft cluster upgrade` adds it")
    return found


def _of_replica(observation: Observation) -> str:
    release = observation.get("release")
    if not release:
        return ""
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
            f"the operator has overridden the approval, so the release {code} executes in place of {in_force}: have "
            "it approved with `bft cluster upgrade`"
        )
    if not release["may_execute"]:
        return (
            f"nothing is executed, because the release {code} is not approved and {in_force} is in force: install an "
            "approved release and restart, or have this one approved with `bft cluster upgrade`"
        )
    return ""
