"""`bft journal`: keeps and verifies an archive of all that the cluster has executed."""

import click

from bft.cli.output import Group


@click.group(cls=Group)
def journal() -> None:
    """Keep, verify and read an archive of all that happened."""
