"""`bft propose`, `bft proposals`, `bft approve`: admin commands that several administrators decide together."""

from copy import copy
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn

import click

from bft.cli.calls import admin_options, call_as_admin, make_proposal, propose_commands, send_decision
from bft.cli.hints import current_hints
from bft.cli.options import PATH
from bft.cli.output import Group, examples, print_json, print_table
from bft.cli.rights import rights
from bft.errors import BftError, ConfigurationError, ExitCode

if TYPE_CHECKING:
    from bft.governance.administrators import Administrators
    from bft.governance.pending_commands import PendingCommand
    from bft_crypto.certificates import Certificate

_DAY_NS: Final = 86_400 * 10**9


@click.group(
    cls=Group,
    epilog=examples(
        "bft propose admit alice.crt",
        "bft propose rights grant-role alice clerk",
        "bft propose expel alice",
        "bft propose administrators north south east.crt --threshold 2",
    ),
)
@click.option(
    "--days", type=click.IntRange(1, 30), default=7, show_default=True, help="Days until the proposal expires."
)
@click.pass_context
def propose(context: click.Context, days: int) -> None:
    """Ask the other administrators to approve an admin command; proposing counts as your own approval.

    The cluster applies the command as soon as enough administrators have approved. docs/rights.md shows how several
    administrators work together.
    """
    propose_commands(context, valid_ns=days * _DAY_NS)


def _below_propose(command: click.Command) -> click.Command:
    """The same command, with examples that propose."""
    made = copy(command)
    made.epilog = (command.epilog or "").replace("\n  bft rights show", "").replace("  bft ", "  bft propose ")
    if isinstance(command, click.Group) and isinstance(made, click.Group):
        made.commands = {name: _below_propose(each) for name, each in command.commands.items() if name != "show"}
    return made


propose.add_command(_below_propose(rights))


@propose.command(epilog=examples("bft propose admit mycluster/clients/alice/client.crt --cluster mycluster"))
@click.argument("certificate", type=PATH)
@admin_options
def admit(certificate: Path, **where: Any) -> None:
    """Let the name and the key in CERTIFICATE use the cluster. An earlier key of the same name loses access."""
    from bft_crypto.certificates import Role

    found = _read(certificate)
    subject = found.subject_identity
    if subject.role not in (Role.CLIENT, Role.ADMIN):
        raise ConfigurationError(f"{certificate} is the certificate of a {subject.role}, not of a client")
    _propose_admission(where, "admit", subject.name, found.public_key.raw, subject.role is Role.ADMIN)


@propose.command(epilog=examples("bft propose expel alice --cluster mycluster"))
@click.argument("name")
@admin_options
def expel(name: str, **where: Any) -> None:
    """End the access of the client NAME. The client's connections are closed at once."""
    _propose_admission(where, "expel", name)


@propose.command(epilog=examples("bft propose administrators north south east.crt --threshold 2"))
@click.argument("administrators", metavar="NAME|CERTIFICATE...", nargs=-1, required=True)
@click.option("--threshold", type=click.IntRange(1), required=True, help="Approvals needed from then on.")
@admin_options
def administrators(administrators: tuple[str, ...], threshold: int, **where: Any) -> None:
    """Replace the set of administrators that decide.

    Give a current administrator by name. Give a new administrator, or an administrator with a new key, by certificate.
    The change ends all other open proposals.
    """
    present = _fetch_proposals(where)[1].deciding
    named = []
    for word in administrators:
        if word in present:
            named.append([word, present[word]])
        else:
            found = _read(Path(word))
            named.append([found.subject_identity.name, found.public_key.raw])
    _propose_admission(where, "administrators", threshold, named)


@propose.command(epilog=examples("bft propose withdraw 3f9a2c1b0d44 --cluster mycluster"))
@click.argument("identifier")
@admin_options
def withdraw(identifier: str, **where: Any) -> int:
    """Withdraw a proposal that you made and that still waits for approvals."""
    from bft.governance.pending_commands import encode_decision

    time_ns, _, found = _fetch_proposals(where)
    return send_decision(where, encode_decision("withdraw", _find(identifier, found, time_ns).digest))


@click.command(epilog=examples("bft proposals --cluster mycluster --as north", "bft proposals --json"))
@admin_options
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with all administrators and clients.")
def proposals(*, as_json: bool, **where: Any) -> None:
    """List the administrators' proposals, each with approvals and state."""
    from bft.ops.descriptions import brief, identifier, state

    time_ns, deciding, found = _fetch_proposals(where)
    if as_json:
        print_json(_document(time_ns, deciding, found))
        return
    if not deciding.threshold:
        several = current_hints().complete("`bft cluster administrators` names several")
        click.echo(f"one administrator decides, the holder of the CA's key: {several}")
        return
    click.echo(f"{deciding.threshold} of {', '.join(deciding.deciding)} decide")
    if found:
        rows = [
            (identifier(each), brief(each), ", ".join(each.approvals), state(each, time_ns, deciding)) for each in found
        ]
        print_table(("proposal", "what", "approved", "state"), rows)


@click.command(epilog=examples("bft approve 3f9a2c1b0d44 --cluster mycluster --as south", "bft approve"))
@click.argument("identifiers", metavar="[PROPOSAL]...", nargs=-1)
@click.option("--yes", is_flag=True, help="Do not ask; for scripts that have checked the proposal.")
@admin_options
def approve(identifiers: tuple[str, ...], *, yes: bool, **where: Any) -> int:
    """Review and approve another administrator's proposal.

    Without PROPOSAL, go through all proposals that wait for your approval. You sign exactly the command that is shown.
    """
    from bft.governance.pending_commands import encode_decision
    from bft.ops.descriptions import summary

    time_ns, deciding, found = _fetch_proposals(where)
    waiting = [each for each in found if each.is_open(time_ns) and _own_name(where) not in each.approvals]
    wanted = [_find(each, found, time_ns) for each in identifiers] if identifiers else waiting
    if not wanted:
        click.echo("nothing waits for you")
    result = ExitCode.OK
    for each in wanted:
        if not yes:
            click.echo(summary(each, time_ns, deciding))
            if not click.confirm("approve it?"):
                continue
        result = max(result, send_decision(where, encode_decision("approve", each.digest)))
    return result


def _propose_admission(where: dict[str, Any], *words: Any) -> NoReturn:
    from bft.governance.administrators import encode_admission
    from bft.protocol.messages import RequestKind

    make_proposal(where, RequestKind.ADMISSION, encode_admission(*words))


def _fetch_proposals(where: dict[str, Any]) -> "tuple[int, Administrators, list[PendingCommand]]":
    from bft.governance.pending_commands import decode_proposals, encode_decision

    return decode_proposals(call_as_admin(where, lambda admin: admin.decide(encode_decision("show"))))


def _find(text: str, found: "list[PendingCommand]", time_ns: int) -> "PendingCommand":
    """The open proposal with a digest that begins with `text`."""
    alike = [each for each in found if text and each.digest.hex().startswith(text)]
    if len(alike) != 1:
        raise click.UsageError(f"{len(alike)} proposals begin with {text!r}: `bft proposals` lists them")
    if not alike[0].is_open(time_ns):
        raise BftError(f"proposal {text} is over: `bft proposals` tells its outcome")
    return alike[0]


def _own_name(where: dict[str, Any]) -> str:
    from bft.client.identity import CERTIFICATE_FILE, identity_directory

    return _read(identity_directory(where["cluster"], where["identity"]) / CERTIFICATE_FILE).subject_identity.name


def _read(path: Path) -> "Certificate":
    from bft.config import read_file
    from bft_crypto.certificates import Certificate, InvalidCertificate

    try:
        return Certificate.from_pem(read_file(path))
    except InvalidCertificate as error:
        raise ConfigurationError(f"{path}: {error}") from error


def _document(time_ns: int, deciding: "Administrators", found: "list[PendingCommand]") -> dict[str, Any]:
    from bft.ops.descriptions import describe_proposal, exact_command, state

    return {
        "threshold": deciding.threshold,
        "administrators": {name: key.hex() for name, key in deciding.deciding.items()},
        "clients": {name: client.key.hex() for name, client in deciding.admitted.items()},
        "proposals": [
            {
                "id": each.digest.hex(),
                "proposer": each.proposer,
                "what": describe_proposal(each),
                "command": exact_command(each),
                "approved": list(each.approvals),
                "open": each.is_open(time_ns),
                "state": state(each, time_ns, deciding),
            }
            for each in found
        ],
    }
