"""Switches all replicas to a newer version of execution, starting at the same batch."""

import asyncio
import time
from collections import Counter
from collections.abc import Collection, Sequence
from shlex import quote
from typing import Final

from bft.errors import ServiceError
from bft.execution.governance.pending_commands import CommandKind
from bft.execution.governance.versions import UpgradeCommand, Versions
from bft.ops.directory import ClusterDirectory
from bft.ops.governance.approvals import Administrator
from bft.ops.progress import Report, ignore
from bft.ops.releases import installed_release
from bft.ops.status.advice import advice_for
from bft.ops.status.observation import Observation, observe
from bft.ops.status.releases import approved_code, approved_releases
from bft.ops.status.versions import (
    NotYet,
    claimed_code,
    claimed_versions,
    older_bft_advice,
    versions_in_force,
)
from bft.ops.trial.upgrade_trial import try_upgrade
from bft.protocol.quorum import Quorums

_POLL_S: Final = 0.2


def upgrade_cluster(
    cluster: ClusterDirectory,
    observations: Sequence[Observation],
    *,
    identity: str = "admin",
    without: Collection[int] = (),
    trial: bool = True,
    timeout_s: float = 60.0,
    report: Report = ignore,
    reason: str = "",
) -> None:
    """Switch, one version at a time, to the newest version that the observed replicas support.

    Does not wait for the replicas in `without`.  With `trial`, the code is first tried on a copy of the data.
    Raises NotYet or another BftError.
    """
    quorums = Quorums.of(len(cluster.config.replicas))
    running = {claimed_code(o) for o in observations} - {""}
    installed = installed_release(cluster.config.service)
    digest = "" if installed is None else installed.digest or installed.source_digest
    if running and digest and digest not in running:
        restart = f"bft cluster restart {quote(str(cluster.directory))}"
        report(f"note: no replica runs the code that is installed here ({digest[:12]}); start it with `{restart}`")
    wanted = next_upgrade(observations, quorums, without=without)
    if wanted is None:
        if advice := older_bft_advice(advice_for(cluster), observations, quorums):
            raise NotYet(f"nothing was changed: {advice}")
        report("nothing to do: the replicas support no newer version")
    while wanted is not None:
        service_in_force = versions_in_force(observations, quorums).service
        if trial and wanted.versions.service > service_in_force:
            try_upgrade(cluster, wanted.versions, report=report)
        _submit(cluster, identity, wanted, timeout_s=timeout_s, report=report, reason=reason)
        observations = _wait(cluster, wanted, without=without, timeout_s=timeout_s)
        with_code = f", with the code {wanted.code}" if wanted.code else ""
        behind = [o.id for o in observations if o.reachable and _is_before(o, wanted)]
        for replica in behind:
            report(f"did not wait for replica {replica}: it counts as faulty until it has the new version")
        switched = "the other" if behind else "all"
        report(f"{switched} replicas that answer now use version {wanted.versions}{with_code}")
        is_bound = approved_releases(observations, quorums) is not None  # further steps then need a release
        wanted = None if is_bound else next_upgrade(observations, quorums, without=without)
    if advice := older_bft_advice(advice_for(cluster), observations, quorums):  # only the service was upgraded
        report(f"note: {advice}")
    for o in observations:
        if not o.reachable:
            report(f"replica {o.id} does not answer; it needs the new version too")


def next_upgrade(
    observations: Sequence[Observation], quorums: Quorums, *, without: Collection[int] = ()
) -> UpgradeCommand | None:
    """Return the command that switches to the next versions and to the code that the replicas run.

    Returns None if both are already in force.  Raises NotYet if the replicas are not ready.
    """
    versions = next_versions(observations, quorums, without=without)
    excused = {*without, *[proof.accused for o in observations for proof in o.proofs]}
    codes = {o.id: claimed_code(o) for o in observations if o.reachable}
    target = versions or versions_in_force(observations, quorums)
    releases = {o.id: o.status.release for o in observations if o.status.release}
    for replica in sorted(releases.keys() - excused):
        if releases[replica].objection:
            raise ServiceError(
                f"nothing was changed: the service cannot be put in force, as replica {replica} reports: "
                f"{releases[replica].objection}"
            )
    code, count = Counter(codes.values()).most_common(1)[0]
    if count < quorums.quorum or any(codes[replica] != code for replica in codes.keys() - excused):
        raise NotYet(
            "nothing was changed: the replicas run different code (see `bft cluster status`); install the same code "
            "everywhere and restart with `bft cluster restart`, or pass --without N to skip a faulty replica"
        )
    if versions is None and code == approved_code(observations, quorums):
        return None
    return UpgradeCommand(target, code)


def next_versions(
    observations: Sequence[Observation], quorums: Quorums, *, without: Collection[int] = ()
) -> Versions | None:
    """Return the versions to switch to next, or None if the replicas support no newer ones.

    Up to f replicas may lie, so a version is considered in force, or supported, only if f+1 replicas say so.  Replicas
    that are proven faulty are not waited for.  Raises NotYet unless all other replicas that answer, and at least a
    quorum, support the next versions.
    """
    convicted = {proof.accused for o in observations for proof in o.proofs}
    claims = {o.id: claimed_versions(o) for o in observations if o.reachable}
    if len(claims) < quorums.quorum:
        raise NotYet(
            f"only {len(claims)} of {quorums.n} replicas answer, but {quorums.quorum} are required; start the others"
        )
    in_force = versions_in_force(observations, quorums)
    bft = quorums.vouched([known.bft for _, known in claims.values()])
    service = quorums.vouched([known.service for _, known in claims.values()])
    wanted = Versions(
        in_force.bft + 1 if bft > in_force.bft else in_force.bft,
        in_force.service + 1 if service > in_force.service else in_force.service,
    )
    if wanted == in_force:
        return None
    ready = [replica for replica, (_, known) in claims.items() if known.includes(wanted)]
    missing = sorted(claims.keys() - {*ready, *convicted, *without})
    if missing or len(ready) < quorums.quorum:
        names = ", ".join(map(str, missing or sorted(claims.keys() - {*ready})))
        raise NotYet(
            f"nothing was changed: version {wanted} is unknown to replica {names}; install the new version there and "
            "restart with `bft cluster restart`, or pass --without N to skip a faulty replica"
        )
    return wanted


def _submit(
    cluster: ClusterDirectory, identity: str, wanted: UpgradeCommand, *, timeout_s: float, report: Report, reason: str
) -> None:
    async def send() -> None:
        async with Administrator.open(
            cluster.directory, identity=identity, timeout_s=timeout_s, report=report, reason=reason
        ) as own:
            await own.enact(CommandKind.UPGRADE, wanted.encode())

    asyncio.run(send())


def _wait(
    cluster: ClusterDirectory, wanted: UpgradeCommand, *, without: Collection[int], timeout_s: float
) -> Sequence[Observation]:
    """Wait until all replicas that answer have executed the admin command."""
    until = time.monotonic() + timeout_s
    while True:
        observations = observe(cluster)
        behind = [o.id for o in observations if o.reachable and o.id not in without and _is_before(o, wanted)]
        if not behind:
            return observations
        if time.monotonic() > until:
            raise NotYet(
                f"the admin command to switch to version {wanted.versions} was applied, but replica "
                f"{', '.join(map(str, behind))} has not executed it yet; run `bft doctor` for details"
            )
        time.sleep(_POLL_S)


def _is_before(observation: Observation, wanted: UpgradeCommand) -> bool:
    active = claimed_versions(observation)[0]
    approved = observation.status.approved_code
    return active < wanted.versions or (active == wanted.versions and approved != wanted.code)
