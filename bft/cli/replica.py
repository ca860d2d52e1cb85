"""`bft replica`: runs a replica in the foreground, for service managers and containers, and repairs damaged data."""

import os
from pathlib import Path

import click

from bft.cli.echo import echo
from bft.cli.hints import current_hints
from bft.cli.options import PATH, json_option, require_linux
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

    The log is written to stderr, as text on a terminal and otherwise as one JSON object per line. Environment variables
    such as BFT_LISTEN_PEER=0.0.0.0:7100 override the settings in DIR/replica.toml.
    """
    require_linux()
    from bft.ops.machines.placement import refuse_if_in_pods
    from bft.replica.run import run as run_replica
    from bft.storage.first_start import Marker

    if not Marker.of(directory).is_unused:  # the replica has been started before, possibly in a pod
        refuse_if_in_pods(directory.absolute().parent)
    # The client commands read a cluster's directory from BFT_CLUSTER.  A replica must not mistake that variable for
    # its setting "cluster".
    os.environ.pop("BFT_CLUSTER", None)
    return run_replica(directory)


@replica.command(epilog=examples("bft replica ready mycluster/replica-0"))
@click.argument("directory", metavar="DIR", type=PATH)
def ready(directory: Path) -> int:
    """Check whether the replica in DIR is voting, has caught up, and is in contact with a quorum.

    If it is not ready, the command prints the reason and exits with 7. It queries /readyz on the replica's admin port,
    and is intended as a container's health check.
    """
    from bft.common.config.replica import load_replica
    from bft.ops.status.observation import why_not_ready

    reason = why_not_ready(load_replica(directory).listen_admin)
    echo(f"not ready: {reason}" if reason else "ready")
    return ExitCode.UNAVAILABLE if reason else ExitCode.OK


@replica.command("execution-version", hidden=True, epilog=examples("bft replica execution-version"))
def execution_version() -> None:
    """Print the newest version of execution that this installation of bft supports, as a bare number."""
    from bft.protocol.rules.versions import NEWEST

    echo(NEWEST)


@replica.command("check-service", hidden=True, epilog=examples("bft replica check-service shop.bank:Bank"))
@click.argument("service", metavar="MODULE:CLASS")
@click.argument("directories", metavar="[DIR]...", type=PATH, nargs=-1)
@click.option("--override", is_flag=True, help="Assume that the installed release will override the one in force.")
def check_service(service: str, directories: tuple[Path, ...], override: bool) -> None:
    """Check that this installation can import a service and its libraries, as a replica would.

    For the replica in each DIR, which may be running, the command also loads the other releases that it still needs.

    Unlike `bft release`, this executes the code wherever it is found, including BFT_RELEASE_PATH. If the import fails,
    the command prints the reason and exits with 3.
    """
    require_linux()
    import bft.replica.run  # noqa: F401 (the service's libraries must not have broken those of the replica)
    from bft.ops.needed_releases import check_loadable

    os.environ.pop("BFT_CLUSTER", None)  # see `run`
    check_loadable(service, directories, overriding=override)
    echo(f"{service} can be imported")


@replica.command(epilog=examples("bft replica repair mycluster/replica-0"))
@click.argument("directory", metavar="DIR", type=PATH)
@click.option(
    "--force",
    is_flag=True,
    help="Set the data aside even if it is intact or belongs to another replica.",
)
@click.option("--delete", is_flag=True, help="Delete the data instead of keeping a copy.")
@json_option
def repair(directory: Path, force: bool, delete: bool, as_json: bool) -> None:
    """Check the data of the stopped replica in DIR, and set it aside if it is damaged.

    The replica then rejoins as if it had lost its disk. It fetches the state from its peers, and does not sign anything
    until none of its earlier statements can matter any more. During that time it counts as faulty, so repair at most f
    replicas (1 of 4) at a time, and wait until a repaired replica is voting again before you repair the next one.

    An intact directory is left unchanged. The replica's own journal stays in place, even with --delete.
    """
    require_linux()
    from bft.ops.running.repair import repair_replica

    current_hints().replica = directory
    findings, aside, conclusion = repair_replica(directory, force=force, delete=delete)
    if as_json:
        parts = [finding._asdict() for finding in findings]
        print_json({"parts": parts, "aside": None if aside is None else str(aside), "conclusion": conclusion})
        return
    for finding in findings:
        condition = "sound" if finding.sound else "damaged"
        echo(f"{finding.part}: {condition}: {finding.text}")
    echo(conclusion)


@replica.command("accept-results", epilog=examples("bft replica accept-results mycluster/replica-0"))
@click.argument("directory", metavar="DIR", type=PATH)
def accept_results(directory: Path) -> None:
    """Allow the stopped replica in DIR to start once, even though its service now produces different results.

    When a replica starts, it re-executes the requests since the last checkpoint, and stops if any of them returns or
    writes something different. Use this command to accept the difference when you are correcting a service whose
    replicas have diverged. If a quorum of replicas does so, results that clients have already received may no longer
    hold. A replica that is the only one to differ fetches the state of the others.
    """
    require_linux()
    from bft.ops.running.repair import accept_results as accept

    accept(directory)
    echo("the earlier results were discarded: you can now start the replica")


@replica.command(epilog=examples("bft replica override mycluster/replica-0 DIGEST"))
@click.argument("directory", metavar="DIR", type=PATH)
@click.argument("digest")
@click.option(
    "--replaces",
    metavar="DIGEST",
    help="The release to replace. Default: the latest that this replica has seen in force.",
)
def override(directory: Path, digest: str, replaces: str | None) -> None:
    """Make the stopped replica in DIR run the release DIGEST instead of the one in force, without an approval.

    Use this only if the service has halted the cluster, crashed or hung, so that no approval can be executed. The
    override is recorded in the journal, and `bft cluster status` shows it until another release takes effect. Run
    `bft release` to get the digest. To cancel an override, replace the release with itself.
    """
    require_linux()
    from bft.governance.versions import is_code_digest
    from bft.ops import releases

    for name, value in (("DIGEST", digest), ("--replaces", replaces)):
        if value is not None and not is_code_digest(value):
            raise click.BadParameter("expected the 40 digits that `bft release` prints", param_hint=name)
    replaced = releases.override(directory, digest, replaced=replaces or "")
    if replaced == digest:
        echo("the replica runs this release without an override")
        return
    echo(f"{digest[:12]} replaces {replaced}; check that this is the same on every replica")
    echo("start the replica; once the cluster works again, have the release approved with `bft cluster upgrade`")
