"""`bft cluster upgrade`: all replicas begin to execute by newer rules, at one place of the order."""

from pathlib import Path

import click

from bft.cli.asking import as_administrator
from bft.cli.operands import cluster_directory
from bft.cli.output import examples, print_table
from bft.cli.real import Real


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
    from bft.ops.directory import Home
    from bft.ops.observation import observe
    from bft.ops.upgrade import claimed_versions, upgrade_cluster

    home = Home.open(directory)
    seen = observe(home)
    print_table(
        ("replica#", "executes by", "knows"),
        [(str(o.id), *(map(str, claimed_versions(o)) if o.reachable else ("", "no answer"))) for o in seen],
    )
    upgrade_cluster(home, seen, identity=identity, without=without, timeout_s=timeout, report=click.echo)
