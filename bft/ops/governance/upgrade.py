"""Switches all replicas to a newer version of execution or of their service, starting at the same batch."""

import asyncio
from collections.abc import Callable, Collection, Sequence
from typing import Final

from bft.common.config.cluster import KEY_VALUE
from bft.governance.pending_commands import CommandKind
from bft.governance.versions import UpgradeCommand, Versions
from bft.ops.directory import ClusterDirectory
from bft.ops.governance.release_upgrade import ReleaseUpgrade
from bft.ops.polling import polling
from bft.ops.progress import Report, ignore
from bft.ops.status.advice import advice_for
from bft.ops.status.observation import Observation, check_certificate, observe
from bft.ops.status.versions import NotYet, claimed_versions, next_versions, older_bft_advice, require_supported_version
from bft.protocol.quorum import Quorums

_POLL_S: Final = 0.2


def upgrade_cluster(
    cluster: ClusterDirectory,
    *,
    identity: str = "admin",
    without: Collection[int] = (),
    trial: bool = True,
    timeout_s: float = 60.0,
    report: Report = ignore,
    reason: str = "",
    show: Callable[[Sequence[Observation]], None] = ignore,
) -> None:
    """Switch to the newest version of execution that the replicas support, and to the installed release of a service.

    Does not wait for the replicas in `without`.  With `trial`, a release is first tried on a copy of the data.  `show`
    receives the replicas' statuses before the upgrade.  Raises NotYet or another BftError.
    """
    upgrade = ReleaseUpgrade(cluster, identity=identity, timeout_s=timeout_s, report=report, reason=reason)
    upgrade.start_in_force()
    observations = observe(cluster)
    check_certificate(cluster, observations)
    show(observations)
    quorums = Quorums.of(len(observations))
    require_supported_version(observations, quorums)
    if cluster.config.service != KEY_VALUE:
        upgrade.run(observations, without=without, trial=trial)
        return

    async def enact(versions: Versions) -> None:
        async with upgrade.administrator() as own:
            await own.enact(CommandKind.UPGRADE, UpgradeCommand(versions).encode())

    wanted = next_versions(observations, quorums, without=without)
    if wanted is None:
        if advice := older_bft_advice(advice_for(cluster), observations, quorums):
            raise NotYet(f"nothing was changed: {advice}")
        report("nothing to do: the replicas support no newer version")
    while wanted is not None:
        asyncio.run(enact(wanted))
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


def _wait(
    cluster: ClusterDirectory, wanted: Versions, *, without: Collection[int], timeout_s: float
) -> list[Observation]:
    """Wait until all replicas that answer have executed the admin command."""
    behind = []
    for _ in polling(timeout_s, _POLL_S):
        observations = observe(cluster)
        behind = [o.id for o in observations if o.reachable and o.id not in without and _is_before(o, wanted)]
        if not behind:
            return observations
    raise NotYet(
        f"the admin command to switch to version {wanted} was applied, but replica {', '.join(map(str, behind))} has "
        "not executed it yet; run `bft doctor` for details"
    )


def _is_before(observation: Observation, wanted: Versions) -> bool:
    return claimed_versions(observation)[0] < wanted
