"""`bft settings`: shows and changes the timeouts and limits that members can adjust while the cluster is running."""

from typing import TYPE_CHECKING, Any

import click

from bft.cli.calls import Target, admin_options, as_member, proposal_options
from bft.cli.echo import echo
from bft.cli.options import assignments, json_option
from bft.cli.output import Group, examples, print_json, print_table
from bft.common.escaping import plain

if TYPE_CHECKING:
    from bft.ops.founding.settings import Setting
    from bft.ops.governance.approvals import Administrator


@click.group(
    cls=Group,
    epilog=examples("export BFT_CLUSTER=mycluster", "bft settings show", "bft settings set request_timeout_ms=4000"),
)
def settings() -> None:
    """Show the cluster's settings, and change timeouts and the limits on history and leases.

    cluster.toml contains the initial values and is never edited. A change requires the members' approval, and takes
    effect on all replicas after the same batch.
    """


@settings.command(epilog=examples("bft settings show --cluster mycluster"))
@admin_options
@json_option
def show(*, as_json: bool, target: Target) -> None:
    """Print the current settings and the allowed range of each."""
    from bft.ops.founding.settings import settings_in_force

    async def ask(own: Administrator) -> list[Setting]:
        return settings_in_force(own.cluster, await own.admin.settings(), own.directory)

    found = as_member(target, ask)
    if as_json:
        print_json({each.key: each.value for each in found})
    else:
        rows = [(plain(each.key), plain(str(each.value)), str(each.bounds or "no")) for each in found]
        print_table(("setting", "value", "can be changed"), rows)


@settings.command(name="set", epilog=examples("bft settings set history_seconds=3600 --cluster mycluster"))
@click.argument("values", metavar="KEY=NUMBER...", nargs=-1, required=True, callback=assignments)
@proposal_options
def set_(values: dict[str, Any], *, valid_ns: int, reason: str, target: Target) -> None:
    """Propose new values, which take effect together as soon as enough members have approved.

    Lowering the history limit permanently removes old history. Lowering the lease limit does not end existing leases.
    """
    from bft.governance.pending_commands import CommandKind
    from bft.governance.settings import encode_settings

    for key, value in values.items():
        if type(value) is not int or value < 0:
            raise click.UsageError(f"{key} must be a non-negative integer, got {value!r}")

    async def propose(own: Administrator) -> None:
        if (await own.propose(CommandKind.SETTINGS, encode_settings(values), valid_ns=valid_ns)).outcome:
            echo(f"in force: {encode_settings(values).decode()}")

    as_member(target, propose, reason=reason)
