"""`bft member`: the organisations that run and govern a cluster, and their keys."""

from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Any

import click

from bft.cli.calls import admin_options, as_member, proposal_options, reason_option
from bft.cli.options import (
    PATH,
    IntoDirectory,
    anyway_option,
    cluster_directory,
    key_options,
    key_protection,
    new_directory,
    place_options,
)
from bft.cli.output import Group, examples, print_json, show_members

if TYPE_CHECKING:
    from bft.ops.governance.approvals import Administrator

_THRESHOLD = click.option("--threshold", type=click.IntRange(1), help="Approvals needed afterwards. Default: as now.")

_POLICY = click.option(
    "--policy", "policy_file", metavar="FILE", type=PATH, help="The policy from then on, as for `bft policy apply`."
)


@click.group(
    cls=Group,
    epilog=examples(
        "bft member init north --host 10.0.0.1",
        "bft cluster found north cards/*.card",
        "bft member admit east.card --cluster north",
        "bft member list north",
    ),
)
def member() -> None:
    """Make a member's keys and card; let members join and leave; change keys.

    A member is an organisation with a CA, an administrator's key, one vote, and its own replicas and clients.
    docs/operating/consortium.md shows how four companies found a cluster.
    """


@member.command(
    cls=IntoDirectory,
    epilog=examples(
        "bft member init north --host 10.0.0.1", "bft member init keys --name south --host bft.south.example"
    ),
)
@new_directory
@click.option("--name", help="The member's name: a-z 0-9 -. Default: the directory's name.")
@click.option("--replicas", "-n", type=click.IntRange(0, 64), default=1, show_default=True, help="Replicas to run.")
@place_options
@key_options
@click.option(
    "--keep", metavar="OLD", type=PATH, help="Keep the CA, administrator's key and clients of this directory."
)
def init(directory: Path, *, name: str | None, passphrase: bool, token: str | None, **plan: Any) -> None:
    """Make a member's keys in DIR, and the public card that goes to the other members.

    DIR must be new or empty. Only DIR/NAME.card leaves your machines. Then found a cluster with `bft cluster found`,
    or ask a member of a running cluster to `admit` the card.
    """
    from bft.ops.provisioning import REVOCATIONS_SUFFIX, MemberPlan, create_member
    from bft_crypto.names import OWNER

    name = name or directory.resolve().name
    if name == OWNER:
        raise click.UsageError(f"{OWNER} is the member of `bft cluster init`: give another --name")
    if plan["keep"] is not None and (passphrase or token):
        raise click.UsageError("the keys of --keep stay protected as they are: `bft member passphrase` changes that")
    card, path = create_member(directory, MemberPlan(name=name, protection=key_protection(passphrase, token), **plan))
    click.echo(f"send {path} to the other members; it holds no secret")
    revocations = path.with_suffix(REVOCATIONS_SUFFIX)
    if revocations.exists():
        click.echo(f"send {revocations} with it: `bft restore` needs the list of the certificates that you revoked")
    click.echo(f"the card's fingerprint: {card.fingerprint}")


@member.command("card", epilog=examples("bft member card east.card"))
@click.argument("path", metavar="CARD", type=PATH)
def show_card(path: Path) -> None:
    """Check a card, and show its fingerprint, keys and addresses.

    Anybody can make a card with any name, so compare the fingerprint with the card's owner, over a different channel
    from the one the card came by. The comment in the file proves nothing.
    """
    from bft.config.cards import Card
    from bft.ops.descriptions import describe_card

    card = Card.load(path)
    click.echo("\n  ".join([f"the card of {card.member.name}", *describe_card(card)[1:]]))
    click.echo(f"the card's fingerprint: {card.fingerprint}")


@member.command(cls=IntoDirectory, epilog=examples("bft member join east from-north/cluster.toml"))
@new_directory
@click.argument("source", metavar="CLUSTER.TOML", type=PATH)
def join(directory: Path, source: Path) -> None:
    """Give the new member in DIR the public files of a running cluster.

    Get cluster.toml and any cluster.epochs from a member. Compare the fingerprint with several members, and start the
    replica: it takes part as soon as the members have admitted your card.
    """
    from bft.ops import founding

    config = founding.join(directory, source)
    show_members(config)
    click.echo(f"compare the fingerprint with several members, then: bft cluster up {quote(str(directory))}")


@member.command("list", epilog=examples("bft member list north"))
@cluster_directory
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def list_members(directory: Path, *, as_json: bool) -> None:
    """Show the present members, their keys and replicas, the threshold and the cluster's fingerprint."""
    from bft.ops.status.observation import open_present

    config = open_present(directory).config
    if not as_json:
        show_members(config)
        return
    members = {
        each.name: {
            "administrator": each.administrator.hex(),
            "authorities": [authority.public_raw.hex() for authority in each.authorities],
            "replicas": {entry.id: str(entry.peer) for entry in config.replicas if entry.member == each.name},
        }
        for each in config.members
    }
    fields = {"cluster": config.cluster, "fingerprint": config.fingerprint, "epoch": config.epoch}
    print_json(fields | {"threshold": config.threshold, "members": members})


@member.command(
    epilog=examples("bft member admit east.card --cluster north", "bft member admit east.card --instead-of west")
)
@click.argument("card", type=PATH)
@click.option("--instead-of", "leaves", metavar="MEMBER", default="", help="This member leaves in the same step.")
@_POLICY
@_THRESHOLD
@anyway_option
@proposal_options
def admit(card: Path, **options: Any) -> None:
    """Propose that the member on CARD joins.

    The same proposal gives the member its rights: those in --policy or, under the default policy, the keys below its
    name. If a member has that name already, the card replaces all of that member's keys and replicas. In this way the
    others help a member that lost everything. Each approver should ask the card's owner for the fingerprint.
    """
    from bft.config.cards import Card

    _propose(card=Card.load(card), **options)


@member.command(epilog=examples("bft member remove west --cluster north"))
@click.argument("leaves", metavar="MEMBER")
@_POLICY
@_THRESHOLD
@anyway_option
@proposal_options
def remove(**options: Any) -> None:
    """Propose that MEMBER leaves, with its replicas, clients and rights. The member's data stays in the store."""
    _propose(**options)


@member.command(epilog=examples("bft member threshold 3 --cluster north"))
@click.argument("threshold", metavar="APPROVALS", type=click.IntRange(1))
@anyway_option
@proposal_options
def threshold(**options: Any) -> None:
    """Propose how many members have to approve an admin command."""
    _propose(**options)


@member.command(
    epilog=examples(
        "bft member rotate administrator --cluster north", "bft member rotate ca", "bft member rotate ca --finish"
    )
)
@click.argument("key", type=click.Choice(["administrator", "ca"]))
@click.option("--finish", is_flag=True, help="Give up the old CA, once all certificates of the new CA are in place.")
@reason_option
@admin_options
def rotate(key: str, *, finish: bool, **where: Any) -> None:
    """Replace your administrator's key or your CA, and wait for the other members' approval.

    A CA is replaced in two steps, so that clients keep working. First both CAs count, and the new CA certifies all your
    replicas, clients, gateways and gateways' callers again. After an interrupt, run the command again.
    """
    from bft.ops.governance import membership

    if finish and key != "ca":
        raise click.UsageError("--finish goes with ca")
    if key == "administrator":
        as_member(where, membership.rotate_administrator)
        click.echo("the new administrator's key is in force")
    elif finish:
        as_member(where, membership.finish_ca_rotation)
        click.echo("the old CA counts no more")
    else:
        elsewhere = as_member(where, membership.begin_ca_rotation)
        click.echo("both CAs count, and the replicas and clients in this directory have their new certificates")
        for step in elsewhere:
            click.echo(step)
        click.echo("when all holders have theirs, give up the old CA: bft member rotate ca --finish")


@member.command(epilog=examples("bft member passphrase north", "bft member passphrase north --remove"))
@cluster_directory
@click.option("--remove", "is_removed", is_flag=True, help="Leave the keys without a passphrase.")
def passphrase(directory: Path, *, is_removed: bool) -> None:
    """Set, change or remove the passphrase of the CA's and the administrator's key in DIR."""
    from bft.ops.certificates import unusable_is_misconfigured
    from bft.ops.directory import (
        ADMINISTRATOR_KEY,
        CA_DIRECTORY,
        NEXT_ADMINISTRATOR_KEY,
        NEXT_CA_DIRECTORY,
        OLD_CA_DIRECTORY,
    )
    from bft_crypto.ca import KEY_FILE
    from bft_crypto.key_files import protect_key

    rotating = (NEXT_ADMINISTRATOR_KEY, f"{NEXT_CA_DIRECTORY}/{KEY_FILE}", f"{OLD_CA_DIRECTORY}/{KEY_FILE}")
    paths = [directory / ADMINISTRATOR_KEY, directory / CA_DIRECTORY / KEY_FILE]
    for path in (*paths, *[directory / name for name in rotating if (directory / name).exists()]):
        with unusable_is_misconfigured():
            protect_key(path, passphrase=not is_removed)
        click.echo(f"{path} has {'no' if is_removed else 'the new'} passphrase")


def _propose(
    *,
    cluster: Path,
    identity: str,
    timeout: float,
    valid_ns: int,
    reason: str,
    policy_file: Path | None = None,
    **asked: Any,
) -> None:
    from bft.governance.pending_commands import CommandKind
    from bft.ops.governance.membership import planned, policy_beside, warn_of_journal

    async def propose(own: "Administrator") -> None:
        change = planned(own, **asked)
        policy = await policy_beside(own, change, policy_file)
        await warn_of_journal(own, change)
        if (await own.propose(CommandKind.MEMBERS, change.encode(), valid_ns=valid_ns, policy=policy)).outcome:
            show_members(own.cluster)

    as_member({"cluster": cluster, "identity": identity, "timeout": timeout, "reason": reason}, propose)
