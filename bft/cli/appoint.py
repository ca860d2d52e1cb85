"""`bft cluster administrators`: several administrators decide together, where the CA decided alone."""

import asyncio
import time
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bft.cli.asking import as_administrator
from bft.cli.deciding import ORDER_VALID_NS, hint_at_threshold
from bft.cli.hints import current_hints
from bft.cli.operands import AfterDirectory, cluster_directory
from bft.cli.output import examples
from bft.errors import ConfigurationError

if TYPE_CHECKING:
    from crypto.ca import CertificateAuthority
    from crypto.certificates import Certificate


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
    from bft.core.administrators import Administrators, encode_admission
    from bft.ops.certificates import Register
    from bft.statemachine.api import ApplicationError

    names = tuple(dict.fromkeys(names))
    threshold = threshold or len(names) // 2 + 1
    with Register.open(directory) as register:
        if register.several_decide:
            raise ConfigurationError("several administrators decide here already: `bft propose administrators`")
        valid = register.in_force()
        deciding = {name: _administrator(name, valid) for name in names}
        staying: dict[str, Certificate] = {}
        for certificate in valid:  # the newest first
            if certificate.subject_identity.name not in deciding:
                staying.setdefault(certificate.subject_identity.name, certificate)
        order = encode_admission(
            "administrators",
            threshold,
            [[name, certificate.public_key.raw] for name, certificate in deciding.items()],
            [[name, found.public_key.raw, _is_administrator(found)] for name, found in staying.items()],
        )
        try:
            Administrators().changed(order)
        except ApplicationError as error:
            raise ConfigurationError(error.message) from error
        _show(threshold, deciding, staying, valid)
        if not yes and not click.confirm("let them decide?"):
            return
        asyncio.run(_appoint(directory, identity, register.authority, order))
        register.note_appointed(order)
    click.echo(
        current_hints().complete("they decide from now on, with `bft propose`; `bft proposals` lists what waits")
    )


def _administrator(name: str, valid: "Sequence[Certificate]") -> "Certificate":
    for certificate in valid:
        if certificate.subject_identity.name == name and _is_administrator(certificate):
            return certificate
    raise ConfigurationError(f"{name} has no valid administrator's certificate: `bft ca issue DIR {name} --admin`")


def _is_administrator(certificate: "Certificate") -> bool:
    from crypto.certificates import Role

    return certificate.subject_identity.role is Role.ADMIN


def _show(threshold: int, deciding: dict[str, Any], staying: dict[str, Any], valid: "Sequence[Certificate]") -> None:
    click.echo(f"{threshold} of these administrators will decide:")
    for name, certificate in deciding.items():
        click.echo(f"  {name} with the key {certificate.public_key.hex()}")
    click.echo(f"these clients stay: {', '.join(sorted(staying)) or 'none'}")
    kept = {(found.subject_identity, found.public_key) for found in staying.values()}
    for subject, key in dict.fromkeys([(found.subject_identity, found.public_key) for found in valid]):
        administrator = deciding.get(subject.name)
        if (subject, key) not in kept and (administrator is None or administrator.public_key != key):
            click.echo(f"shut out, because a name has one key: {subject.role} {subject.name} with the key {key.hex()}")
    hint_at_threshold(threshold, len(deciding))
    click.echo("the CA alone will admit nobody and change nothing any more, and there is no way back")


async def _appoint(directory: Path, identity: str, authority: "CertificateAuthority", order: bytes) -> None:
    from bft.client import connect
    from bft.client.admin import Admin

    async with connect(directory, identity=identity) as client:
        until_ns = time.time_ns() + ORDER_VALID_NS
        await Admin(client).appoint(authority.appoint(client.cluster.epoch, order, until_ns=until_ns))
