"""The versions that the replicas report, and advice about replicas that run an older bft."""

from collections.abc import Collection, Sequence

from bft.errors import BftError, ExitCode
from bft.governance.versions import FIRST, Versions, is_code_digest
from bft.ops.status.advice import Advice
from bft.ops.status.observation import Observation
from bft.protocol.quorum import Quorums
from bft.protocol.rules.versions import NEWEST


class NotYet(BftError):
    """Too few replicas support the next version or have switched to it.  The message describes the remedy."""

    exit_code = ExitCode.UNAVAILABLE


def claimed_versions(observation: Observation) -> tuple[Versions, Versions]:
    """Return the versions that a replica reports as in force and as supported.  Both default to the first versions."""
    claimed = observation.status.execution
    return Versions.parse(claimed.active), Versions.parse(claimed.known)


def claimed_code(observation: Observation) -> str:
    """Return the digest of the code that a replica claims to run, or "" for the built-in service."""
    runtime = observation.status.runtime
    return runtime.code if runtime and is_code_digest(runtime.code) else ""


def versions_in_force(observations: Sequence[Observation], quorums: Quorums) -> Versions:
    """Return the highest versions that f + 1 replicas, and therefore at least one correct replica, have reached."""
    return quorums.vouched([claimed_versions(o)[0] for o in observations])


def require_supported_version(observations: Sequence[Observation], quorums: Quorums) -> None:
    """Raise Outdated if a quorum of replicas reports a retired version of execution, which this bft would refuse."""
    claims = [claimed_versions(o) for o in observations]
    retired = [in_force for in_force, known in claims if in_force.is_retired and known != FIRST]  # FIRST is the default
    if len(retired) >= quorums.quorum:
        quorums.vouched(retired).require_not_retired(
            "nothing was changed: the cluster",
            "run `bft cluster upgrade DIR` and then `bft backup DIR --fresh --out FILE`",
        )


def older_bft_advice(
    advice: Advice, observations: Sequence[Observation], quorums: Quorums, *, without: Collection[int] = ()
) -> str:
    """Return advice about replicas that run an older bft than the one installed here, or "" if there are none.

    Such replicas prevent the cluster from switching to the newest rules.  Usually the new bft has been installed, but
    the replicas have not been restarted yet.
    """
    excused = {*without, *[proof.accused for o in observations for proof in o.proofs]}
    older = [o.id for o in observations if o.reachable and o.id not in excused and claimed_versions(o)[1].bft < NEWEST]
    if not older or versions_in_force(observations, quorums).bft >= NEWEST:
        return ""
    return (
        f"the bft that is installed here is newer than the one running at replica {', '.join(map(str, older))}; "
        f"{advice.install}"
    )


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
