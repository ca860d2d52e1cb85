"""Switches all replicas of the key-value store to a newer version of execution, starting at the same batch."""

import asyncio
import time
from collections.abc import Collection, Sequence
from typing import Final

from bft.execution.governance.pending_commands import CommandKind
from bft.execution.governance.versions import UpgradeCommand, Versions
from bft.ops.directory import ClusterDirectory
from bft.ops.governance.approvals import Administrator
from bft.ops.progress import Report, ignore
from bft.ops.status.advice import advice_for
from bft.ops.status.observation import Observation, observe
from bft.ops.status.versions import (
    NotYet,
    claimed_versions,
    older_bft_advice,
    versions_in_force,
)
from bft.protocol.quorum import Quorums

_POLL_S: Final = 0.2


def upgrade_cluster(
    cluster: ClusterDirectory,
    observations: Sequence[Observation],
    *,
    identity: str = "admin",
    without: Collection[int] = (),
    timeout_s: float = 60.0,
    report: Report = ignore,
    reason: str = "",
) -> None:
    """Switch, one version at a time, to the newest version that the observed replicas support.

    Does not wait for the replicas in `without`.  Raises NotYet or another BftError.
    """
    quorums = Quorums.of(len(cluster.config.replicas))
    wanted = next_versions(observations, quorums, without=without)
    if wanted is None:
        if advice := older_bft_advice(advice_for(cluster), observations, quorums):
            raise NotYet(f"nothing was changed: {advice}")
        report("nothing to do: the replicas support no newer version")
    while wanted is not None:
        _submit(cluster, identity, wanted, timeout_s=timeout_s, report=report, reason=reason)
        observations = _wait(cluster, wanted, without=without, timeout_s=timeout_s)
        behind = [o.id for o in observations if o.reachable and _is_before(o, wanted)]
        for replica in behind:
            report(f"did not wait for replica {replica}: it counts as faulty until it has the new version")
        switched = "the other" if behind else "all"
        report(f"{switched} replicas that answer now use version {wanted}")
        wanted = next_versions(observations, quorums, without=without)
    for o in observations:
        if not o.reachable:
            report(f"replica {o.id} does not answer; it needs the new version too")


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
    cluster: ClusterDirectory, identity: str, wanted: Versions, *, timeout_s: float, report: Report, reason: str
) -> None:
    async def send() -> None:
        async with Administrator.open(
            cluster.directory, identity=identity, timeout_s=timeout_s, report=report, reason=reason
        ) as own:
            await own.enact(CommandKind.UPGRADE, UpgradeCommand(wanted).encode())

    asyncio.run(send())


def _wait(
    cluster: ClusterDirectory, wanted: Versions, *, without: Collection[int], timeout_s: float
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
                f"the admin command to switch to version {wanted} was applied, but replica "
                f"{', '.join(map(str, behind))} has not executed it yet; run `bft doctor` for details"
            )
        time.sleep(_POLL_S)


def _is_before(observation: Observation, wanted: Versions) -> bool:
    return claimed_versions(observation)[0] < wanted
