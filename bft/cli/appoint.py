"""`bft cluster administrators`: several administrators decide together, where the CA decided alone."""

from pathlib import Path

import click

from bft.cli.asking import as_administrator
from bft.cli.hints import current_hints
from bft.cli.operands import AfterDirectory, cluster_directory
from bft.cli.output import examples, hint_at_threshold


@click.command(cls=AfterDirectory, epilog=examples("bft cluster administrators trade north south west --threshold 2"))
@cluster_directory
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@click.option("--threshold", type=click.IntRange(1), help="How many of them it takes. Default: more than half.")
@as_administrator
@click.option("--yes", is_flag=True, help="Do not ask.")
def administrators(directory: Path, *, names: tuple[str, ...], threshold: int | None, identity: str, yes: bool) -> None:
    """Let several administrators decide together from now on, in place of the CA in DIR.

    First give each one a certificate with `bft ca issue DIR NAME --admin`, and let each connect once with `bft
    proposals`: so nobody is locked out by a wrong key. All clients that the CA certified stay.

    There is no way back. Later the administrators change who they are with `bft propose administrators`.
    """
    from bft.ops.administrators import appoint, plan_appointment

    plan = plan_appointment(directory, names, threshold)
    click.echo(f"{plan.threshold} of these administrators will decide:")
    for name, certificate in plan.deciding.items():
        click.echo(f"  {name} with the key {certificate.public_key.hex()}")
    click.echo(f"these clients stay: {', '.join(sorted(plan.staying)) or 'none'}")
    for subject, key in dict.fromkeys((found.subject_identity, found.public_key) for found in plan.dropped):
        click.echo(f"shut out, because a name has one key: {subject.role} {subject.name} with the key {key.hex()}")
    hint_at_threshold(plan.threshold, len(plan.deciding))
    click.echo("the CA alone will admit nobody and change nothing any more, and there is no way back")
    if not yes and not click.confirm("let them decide?"):
        return
    appoint(directory, plan, identity=identity)
    click.echo(
        current_hints().complete("they decide from now on, with `bft propose`; `bft proposals` lists what waits")
    )
