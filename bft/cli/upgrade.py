"""`bft cluster upgrade`: all replicas begin to execute by newer rules, at one place of the order."""

import time
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

import click

from bft.cli.asking import as_administrator
from bft.cli.operands import cluster_directory
from bft.cli.output import examples
from bft.cli.real import Real
from bft.errors import BftError, ExitCode

if TYPE_CHECKING:
    from bft.core.quorum import Quorums
    from bft.ops.directory import Home
    from bft.ops.observation import Observation
    from bft.statemachine.versions import Versions

_POLL_S: Final = 0.2
T = TypeVar("T", int, "Versions")


class NotYet(BftError):
    """Too few replicas know the next version, or have begun to execute by it; the text says what to do."""

    exit_code = ExitCode.UNAVAILABLE


@click.command(epilog=examples("bft cluster upgrade mycluster", "bft cluster upgrade mycluster --without 3"))
@cluster_directory
@as_administrator
@click.option(
    "--without",
    metavar="N",
    type=click.IntRange(0),
    multiple=True,
    help="Do not wait for replica N, which may be faulty. It stops until its version is newer.",
)
@click.option("--timeout", type=Real(0.1), default=60.0, show_default=True, help="Seconds to wait for the replicas.")
def upgrade(directory: Path, *, identity: str, without: tuple[int, ...], timeout: float) -> None:
    """Let all replicas in DIR execute by the newest version that they know, from one batch on.

    Do this after the new version is installed everywhere: until then new replicas execute as the old ones do. Nothing
    stops meanwhile. There is no way back to the old version.
    """
    from bft.cli.output import print_table
    from bft.core.quorum import Quorums
    from bft.ops.directory import Home
    from bft.ops.observation import observe

    home = Home.open(directory)
    quorums = Quorums.of(len(home.config.replicas))
    observations: Sequence[Observation] = observe(home)
    print_table(
        ("replica#", "executes by", "knows"),
        [(str(o.id), *map(str, _claims(o))) if o.reachable else (str(o.id), "", "no answer") for o in observations],
    )
    wanted = next_versions(observations, quorums, without=without)
    if wanted is None:
        click.echo("nothing to do: the replicas know no newer version")
    while wanted is not None:
        _order(home, identity, wanted, timeout_s=timeout)
        observations = _wait(home, wanted, without=without, timeout_s=timeout)
        click.echo(f"all replicas that answer execute by version {wanted}")
        wanted = next_versions(observations, quorums, without=without)
    for o in observations:
        if not o.reachable:
            click.echo(f"replica {o.id} does not answer: it needs the new version too")


def next_versions(
    observations: "Sequence[Observation]", quorums: "Quorums", *, without: Collection[int] = ()
) -> "Versions | None":
    """The versions to switch to next; None if the replicas know no newer ones.

    Up to f replicas may claim anything.  So a version is in force, or known, if f+1 replicas say so, and a replica that
    is proven faulty is not waited for.  Raises NotYet unless all others that answer, at least a quorum, know the next
    versions.
    """
    from bft.statemachine.versions import Versions

    guilty = {proof.accused for o in observations for proof in o.proofs}
    claims = {o.id: _claims(o) for o in observations if o.reachable}
    if len(claims) < quorums.quorum:
        raise NotYet(f"{len(claims)} of {quorums.n} replicas answer, and {quorums.quorum} are needed: start the others")
    in_force = _believable([claimed for claimed, _ in claims.values()], quorums)
    bft = _believable([known.bft for _, known in claims.values()], quorums)
    service = _believable([known.service for _, known in claims.values()], quorums)
    wanted = Versions(in_force.bft + (bft > in_force.bft), in_force.service + (service > in_force.service))
    if wanted == in_force:
        return None
    ready = [replica for replica, (_, known) in claims.items() if known.includes(wanted)]
    missing = sorted(claims.keys() - {*ready, *guilty, *without})
    if missing or len(ready) < quorums.quorum:
        names = ", ".join(map(str, missing or sorted(claims.keys() - {*ready})))
        raise NotYet(
            f"nothing was changed: version {wanted} is unknown to replica {names}: install the new version there, and "
            "restart with `bft cluster restart`; --without N does not wait for a faulty one"
        )
    return wanted


def _believable(claims: "Sequence[T]", quorums: "Quorums") -> "T":
    """The highest that f+1 replicas reach, and so at least one correct one."""
    return sorted(claims, reverse=True)[quorums.f]


def _claims(observation: "Observation") -> "tuple[Versions, Versions]":
    """The versions that a replica says are in force, and that it knows; the first ones if the replica names none."""
    from bft.statemachine.versions import FIRST

    claimed = observation.get("execution")
    return (FIRST, FIRST) if claimed is None else (claimed["in_force"], claimed["known"])


def _order(home: "Home", identity: str, wanted: "Versions", *, timeout_s: float) -> None:
    import asyncio

    from bft.cli.deciding import carry_out
    from bft.client import connect
    from bft.client.admin import Admin
    from bft.core.messages import RequestKind

    async def order() -> None:
        async with connect(home.directory, identity=identity, timeout=timeout_s) as client:
            versions = str(wanted)
            await carry_out(
                client, RequestKind.UPGRADE, lambda _: versions.encode(), lambda _: Admin(client).upgrade(versions)
            )

    asyncio.run(order())


def _wait(home: "Home", wanted: "Versions", *, without: Collection[int], timeout_s: float) -> "Sequence[Observation]":
    """Return when the replicas that answer have executed past the order."""
    from bft.ops.observation import observe

    until = time.monotonic() + timeout_s
    while True:
        observations = observe(home)
        behind = [o.id for o in observations if o.reachable and o.id not in without and _claims(o)[0] < wanted]
        if not behind:
            return observations
        if time.monotonic() > until:
            raise NotYet(
                f"the order to execute by version {wanted} was carried out, but replica {', '.join(map(str, behind))} "
                "has not come so far: `bft doctor` says more"
            )
        time.sleep(_POLL_S)
