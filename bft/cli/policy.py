"""`bft policy`: roles, grants, quotas and the store's limit, as one file."""

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bft.cli.calls import admin_options, as_member, proposal_options
from bft.cli.options import file_argument
from bft.cli.output import Group, examples, print_json
from bft.errors import ConfigurationError

if TYPE_CHECKING:
    from bft.ops.approvals import Administrator


@click.group(
    cls=Group,
    epilog=examples("export BFT_CLUSTER=mycluster", "bft policy show > policy.toml", "bft policy apply policy.toml"),
)
def policy() -> None:
    """Show and change roles, grants, quotas and the store's limit.

    \b
    A policy is a TOML file:
      access_control = true        # false: every client may do everything
      store_limit = "4 GiB"
      [roles.orders]
      readwrite = ["order/*"]      # all keys that begin with order/
      read = ["price"]
      [grants]
      "north/*" = ["orders"]       # all clients of the member north
      "south/audit" = ["root"]     # the built-in role that may do everything
      [quotas."order/"]
      size = "100 MiB"
      keys = 50000
    """  # noqa: D301 (click keeps the lines after the character \b)


@policy.command(epilog=examples("bft policy show --cluster mycluster > policy.toml", "bft policy show --as alice"))
@admin_options
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def show(*, as_json: bool, **where: Any) -> None:
    """Print the policy in force, as a file for `apply`. A plain client sees only its own roles."""
    import tomli_w

    from bft.config.policy import policy_document

    found = as_member(where, lambda own: own.admin.policy())
    if as_json:
        print_json(policy_document(found))
    else:
        click.echo(f"# revision {found.revision}\n{tomli_w.dumps(policy_document(found))}", nl=False)


@policy.command(epilog=examples("bft policy apply policy.toml --cluster mycluster"))
@file_argument
@click.option("--dry-run", is_flag=True, help="Only show the difference.")
@proposal_options
def apply(file: Path, *, dry_run: bool, valid_ns: int, **where: Any) -> None:
    """Show how FILE differs from the policy in force, and propose the difference.

    The cluster applies all of the difference at once, as soon as enough members have approved. A rule that FILE lacks
    is removed. Lower limits delete nothing: the store only refuses to grow.
    """
    from bft.config.policy import load_policy
    from bft.governance.pending_commands import COMMAND_BYTES_MAX, CommandKind
    from bft.ops.descriptions import describe_policy_change

    wanted = load_policy(file)

    async def propose(own: "Administrator") -> None:
        await own.admin.proposals()  # refuses a plain client, which would compare with a part of the policy
        change = (await own.admin.policy()).change_to(wanted)
        if not (change.removed or change.added):
            click.echo("nothing to do: this policy is in force")
            return
        if len(change.encode()) > COMMAND_BYTES_MAX:
            raise ConfigurationError(f"{file}: the difference has more than 128 KiB: apply the policy in several steps")
        if dry_run or len(own.cluster.members) == 1:  # otherwise the proposal is shown
            click.echo("\n  ".join(describe_policy_change(change)))
        if not dry_run and (await own.propose(CommandKind.POLICY, change.encode(), valid_ns=valid_ns)).outcome:
            click.echo(f"revision {change.revision + 1} is in force")

    as_member(where, propose)
