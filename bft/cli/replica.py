"""`bft replica`: runs a replica in the foreground, for service managers and containers, and repairs damaged data."""

import os
from pathlib import Path

import click

from bft.cli.hints import current_hints
from bft.cli.options import PATH, require_linux
from bft.cli.output import Group, examples, print_json
from bft.errors import ExitCode


@click.group(
    cls=Group, epilog=examples("bft replica run mycluster/replica-0", "bft replica repair mycluster/replica-0")
)
def replica() -> None:
    """Run a replica in the foreground, check its readiness, or repair its data."""


@replica.command(epilog=examples("bft replica run mycluster/replica-0"))
@click.argument("directory", metavar="DIR", type=PATH)
def run(directory: Path) -> int:
    """Run the replica whose files are in DIR, until SIGTERM or Ctrl-C.

    The log goes to stderr, as text on a terminal and otherwise as one JSON object per line. Environment variables
    override the settings in DIR/replica.toml, as in BFT_LISTEN_PEER=0.0.0.0:7100.
    """
    require_linux()
    from bft.node import run as run_replica
    from bft.ops.placement import refuse_if_in_pods
    from bft.storage.first_start import Marker

    if not Marker.of(directory).is_unused:  # so the replica has had its first start, perhaps in a pod
        refuse_if_in_pods(directory.absolute().parent)
    # For client commands BFT_CLUSTER names a cluster's directory; a replica must not mistake the variable for the
    # setting "cluster".
    os.environ.pop("BFT_CLUSTER", None)
    return run_replica(directory)


@replica.command(epilog=examples("bft replica ready mycluster/replica-0"))
@click.argument("directory", metavar="DIR", type=PATH)
def ready(directory: Path) -> int:
    """Check whether the replica in DIR votes, has caught up, and hears a quorum.

    Prints the reason and exits with 7 if it does not. The command asks /readyz at the replica's admin port, and is
    meant for the health check of a container.
    """
    from bft.config import load_replica
    from bft.ops.status.observation import why_not_ready

    reason = why_not_ready(load_replica(directory).listen_admin)
    click.echo(f"not ready: {reason}" if reason else "ready")
    return ExitCode.UNAVAILABLE if reason else ExitCode.OK


@replica.command(epilog=examples("bft replica repair mycluster/replica-0"))
@click.argument("directory", metavar="DIR", type=PATH)
@click.option(
    "--force",
    is_flag=True,
    help="Set the data aside even if it is sound, or belongs to another replica.",
)
@click.option("--delete", is_flag=True, help="Delete the data instead of keeping a copy.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def repair(directory: Path, force: bool, delete: bool, as_json: bool) -> None:
    """Check the data of the stopped replica in DIR, and set it aside if it is damaged.

    The replica then rejoins as after a lost disk: it fetches the state from its peers, and signs nothing until no
    earlier statement can matter any more. Meanwhile it counts as faulty: repair no more than f replicas (1 of 4) at a
    time, and the next only when a repaired replica votes again. A sound directory is left unchanged. The journal is set
    aside too, and the replica fetches it again as far as its peers have it.
    """
    require_linux()
    from bft.ops.repair import repair_replica

    current_hints().replica = directory
    findings, aside, conclusion = repair_replica(directory, force=force, delete=delete)
    if as_json:
        parts = [finding._asdict() for finding in findings]
        print_json({"parts": parts, "aside": None if aside is None else str(aside), "conclusion": conclusion})
        return
    for finding in findings:
        click.echo(f"{finding.part}: {'sound' if finding.sound else 'damaged'}: {finding.text}")
    click.echo(conclusion)


@replica.command("accept-results", epilog=examples("bft replica accept-results mycluster/replica-0"))
@click.argument("directory", metavar="DIR", type=PATH)
def accept_results(directory: Path) -> None:
    """Let the stopped replica in DIR start once, even though its service now gives different results.

    When a replica starts, it executes the requests since the last checkpoint again, and stops if one of them returns or
    writes something different. Accept the difference to correct a service whose replicas have diverged. If a quorum of
    replicas does so, results that clients were given no longer hold; a replica that differs alone fetches the others'
    state.
    """
    require_linux()
    from bft.ops.repair import accept_results as accept

    accept(directory)
    click.echo("the earlier results are given up: start the replica")


@replica.command(epilog=examples("bft replica override mycluster/replica-0 DIGEST"))
@click.argument("directory", metavar="DIR", type=PATH)
@click.argument("digest")
def override(directory: Path, digest: str) -> None:
    """Let the stopped replica in DIR execute with the release DIGEST, although the members have not approved it.

    Use this only after the service has halted the cluster, crashed or hung, when no approval can be executed. The
    journal records the override, and `bft cluster status` shows it until the release is approved. `bft release` prints
    the digest.
    """
    require_linux()
    from bft.governance.versions import is_code_digest
    from bft.ops import releases

    if not is_code_digest(digest):
        raise click.BadParameter("expected the 40 digits that `bft release` prints", param_hint="DIGEST")
    releases.override(directory, digest)
    click.echo("start the replica; once the cluster works again, have the release approved with `bft cluster upgrade`")
