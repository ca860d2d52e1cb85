"""`bft cluster reconfigure`: adds, removes and replaces replicas while the cluster works."""

import asyncio
from pathlib import Path

import click

from bft.cli.asking import as_administrator
from bft.cli.operands import REPLICAS, cluster_directory
from bft.cli.output import examples, show_transfer


@click.command(
    epilog=examples(
        "bft cluster reconfigure mycluster --replicas 7",
        "bft cluster reconfigure prod --replace 2 --host 10.0.0.9",
    )
)
@cluster_directory
@click.option("--replicas", "-n", type=REPLICAS, help="How many. Default: as many as now.")
@click.option("--replace", "replaced", metavar="ID", type=click.IntRange(0), help="Put a new replica in its place.")
@click.option("--host", "hosts", multiple=True, help="Of each new replica. Default: the first one's.")
@click.option("--base-port", "-p", type=click.IntRange(1, 65_000), help="First port of the new replicas.")
@click.option("--listen", metavar="ADDRESS", help="As for `bft cluster init`.")
@as_administrator
def reconfigure(
    directory: Path,
    *,
    replicas: int | None,
    replaced: int | None,
    hosts: tuple[str, ...],
    base_port: int | None,
    listen: str | None,
    identity: str,
) -> None:
    """Change the replicas of the running cluster in DIR, one at a time, while it works.

    Clients notice nothing, and find the present replicas by themselves. A new replica gets the state first, then the
    others add it. A replica on another machine than this one is to be started there: the command says how, and
    waits. If it is interrupted, give it again. Where several administrators decide, it waits until they have approved
    each change.
    """
    if (replicas is None) == (replaced is None):
        raise click.UsageError("say how many --replicas there are to be, or which one to --replace")
    from bft.ops.reconfiguration import Site, change_members

    sites = [Site(host, base_port and base_port + place, listen) for place, host in enumerate(hosts or (None,))]
    asyncio.run(
        change_members(
            directory,
            replicas=replicas,
            replaced=replaced,
            sites=sites,
            identity=identity,
            report=click.echo,
            progress=show_transfer,
        )
    )
