"""Interprets what the replicas report about the releases of a user-defined service."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from bft.common.config.status import ApprovedTerms, ReleaseStatus, ReportedStatus
from bft.governance.releases import ReleaseCommand
from bft.ops.status.advice import Advice
from bft.ops.status.finding import Finding, Kind, named, only
from bft.ops.status.observation import Observation, answers
from bft.ops.status.versions import versions_in_force
from bft.protocol.quorum import Quorums
from bft.protocol.rules.versions import nearest_rules


class Approved(NamedTuple):
    """The approved releases, as reported by f + 1 replicas and therefore by at least one correct replica."""

    in_force: str
    successors: tuple[str, ...]
    is_published: bool
    is_confined: bool = False  # the release in force

    def includes(self, digest: str) -> bool:
        """Check whether this release is in force or an approved successor."""
        return digest in (self.in_force, *self.successors)


def release_of(status: ReportedStatus) -> ReleaseStatus:
    """Return a replica's report on its release.  The built-in service has none, so it gets the defaults."""
    return status.release or ReleaseStatus()


def approved_releases(observations: Sequence[Observation], quorums: Quorums) -> Approved | None:
    """Return the approved releases, or None if the service is built in or too few replicas agree."""
    bound = [o for o in observations if release_of(o.status).is_bound]
    said = Counter([o.status.approved_code for o in bound]).most_common(1)
    if not said or said[0][1] < quorums.weak:
        return None
    reports = [release_of(o.status) for o in bound if o.status.approved_code == said[0][0]]
    successors = tuple(quorums.agreed([report.successors for report in reports]))
    lacking = sum([report.may_execute and not report.is_published for report in reports])  # others may be behind
    is_confined = sum([report.is_confined for report in reports]) >= quorums.weak
    return Approved(said[0][0], successors, is_published=lacking < quorums.weak, is_confined=is_confined)


def has_other_terms(command: ReleaseCommand, observations: Sequence[Observation], quorums: Quorums) -> bool:
    """Check whether f + 1 replicas report that the release is approved with other versions or declarations."""
    wanted = ApprovedTerms(str(command.versions), command.declarations_digest.hex())
    differing = 0
    for o in observations:
        report = release_of(o.status)
        terms = dict(zip(report.successors, report.terms, strict=False))
        if terms.get(command.code, wanted) != wanted:
            differing += 1
    return differing >= quorums.weak


def is_idle_for_release(observation: Observation) -> bool:
    """Check whether the replica reports that it is not executing requests because it lacks a release."""
    return not release_of(observation.status).may_execute


def is_stranded(observation: Observation, approved: Approved | None) -> bool:
    """Check whether the replica lacks a release, and fetching the state of the others will not change that.

    `approved` is the report of the replicas that are executing.
    """
    report = release_of(observation.status)
    if report.may_execute or approved is None:
        return not report.may_execute
    return report.is_overridden or report.running == approved.in_force


def _is_unused(status: ReportedStatus) -> bool:
    release = release_of(status)
    return release.is_bound and release.code not in (release.running, status.approved_code, *release.successors)


def is_overridden(observations: Sequence[Observation], quorums: Quorums) -> bool:
    """Check whether f + 1 replicas, and therefore at least one correct replica, run under an override."""
    return sum(release_of(o.status).is_overridden for o in observations) >= quorums.weak


def overriding_releases(observations: Sequence[Observation], quorums: Quorums) -> list[str]:
    """Return the releases that f + 1 replicas, and therefore at least one correct replica, run under an override."""
    reports = [release_of(o.status) for o in observations]
    return list(quorums.agreed([[report.running] for report in reports if report.is_overridden]))


def release_findings(observations: Sequence[Observation], quorums: Quorums, advice: Advice) -> Iterator[Finding]:
    """Yield the problems with releases, each with its remedy."""
    statuses = answers(observations)
    replicas_by_problem: dict[tuple[str, str], list[int]] = {}
    for status in statuses:
        release = release_of(status)
        needs_override = release.is_overridden or release.code in overriding_releases(observations, quorums)
        if problem := _problem_at(status, advice, needs_override=needs_override):
            replicas_by_problem.setdefault(problem, []).append(status.id)
    for (text, remedy), replicas in replicas_by_problem.items():
        yield Finding(Kind.RELEASE, only(replicas), f"at {named(replicas)}, {text}", remedy)
    approved = approved_releases(observations, quorums)
    if approved is None:
        return
    for code in approved.successors:
        running = sum([release_of(status).code == code for status in statuses])
        text = (
            f"the release {code[:12]} is approved and takes effect once {quorums.quorum} replicas have it ({running} "
            "so far)"
        )
        yield Finding(Kind.RELEASE, None, text, advice.install)
    if not approved.is_published:
        text = "the release in force is missing from the journal, where auditors need it"
        yield Finding(Kind.RELEASE, None, text, "run `bft cluster upgrade` to add it")


def release_notes(observations: Sequence[Observation], quorums: Quorums) -> list[str]:
    """Say how to confine the release in force, unless it is confined."""
    approved = approved_releases(observations, quorums)
    if approved is None or approved.is_confined:
        return []
    remedy = "run `bft cluster upgrade`"
    if not nearest_rules(versions_in_force(observations, quorums).bft).confines_releases:
        remedy += " twice, first for the newest version of execution"
    text = f"the release {approved.in_force[:12]} is not confined, so a nondeterministic call can halt the cluster"
    return [f"{text}; to confine it, {remedy}"]


def _problem_at(status: ReportedStatus, advice: Advice, *, needs_override: bool) -> tuple[str, str] | None:
    """Return the problem with one replica's release, and its remedy."""
    release = release_of(status)
    if release.obstacle:
        text = f"nothing is executed, because the release {release.running} cannot run: "
        if not advice.override:
            return text + release.obstacle, ""
        reason, _, _ = release.obstacle.partition("; ")  # the replica's own remedy is for an operator on its machine
        return text + reason, advice.override if needs_override else advice.install
    if release.objection and release.may_execute and release.code in release.successors:
        return (
            f"the installed release cannot take effect: {release.objection}",
            "if the proposal was wrong, propose the release again with `bft cluster upgrade`",
        )
    if release.objection:
        return f"the installed code cannot be used: {release.objection}", ""
    code = release.code[:12]
    running = release.running[:12]
    in_force = status.approved_code[:12]
    if release.is_overridden:
        return (
            f"the operator has overridden the approval, so the release {running} is running instead of {in_force}",
            "get it approved with `bft cluster upgrade`",
        )
    if _is_unused(status):
        return (
            f"the installed release {code} is not approved, so the saved copy of {running} is running",
            f"get it approved with `bft cluster upgrade`, or find the release in force, {advice.install}",
        )
    return None
