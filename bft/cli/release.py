"""`bft release`: prints the digest and the files of a service's code."""

from pathlib import Path

import click

from bft.cli.options import PATH, check_output_path
from bft.cli.output import examples, print_json
from bft.errors import ConfigurationError, ServiceError
from bft.ops.escaping import plain


@click.command(epilog=examples("bft release shop.bank:Bank", "bft release shop.bank:Bank --out bank.zip"))
@click.argument("service", metavar="MODULE:CLASS")
@click.option(
    "--from", "within", metavar="PATH", type=PATH, help="Read from this directory or zip file instead of PYTHONPATH."
)
@click.option("--out", metavar="FILE", type=PATH, help="Save the release as a zip file, which Python can import.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def release(service: str, *, within: Path | None, out: Path | None, as_json: bool) -> None:
    """Print the files and the digest of a service's release, without executing any of its code.

    A release consists of the top-level package of MODULE with all its files, or of MODULE alone if it is not in a
    package. The members of a cluster approve a release by its digest, and replicas execute only approved releases.
    """
    from bft.config.release import find_release
    from bft.service.loader import ServiceNotFound

    try:
        found = find_release(service, within)
    except ServiceNotFound as error:
        raise click.UsageError(str(error)) from error
    if found is None:
        searched = within or "PYTHONPATH or the installed packages"
        raise ConfigurationError(f"{service} was not found in {searched}")
    if found.objection:
        raise ServiceError(found.objection)
    if out is not None:
        check_output_path(out)
        out.write_bytes(found.as_zip())
    if as_json:
        print_json({"digest": found.digest, "files": list(found.paths)})
        return
    for path, content in found.paths.items():
        click.echo(f"{len(content):9}  {plain(path)}")
    click.echo(f"digest {found.digest}")
