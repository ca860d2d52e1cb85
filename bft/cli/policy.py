"""`bft policy`: shows and changes roles, grants, quotas and the store limit, which are edited as one TOML file."""

from pathlib import Path

import click

from bft.cli.calls import Target, admin_options, as_member, proposal_options
from bft.cli.options import file_argument, json_option
from bft.cli.output import Group, examples, print_json


@click.group(
    cls=Group,
    epilog=examples("export BFT_CLUSTER=mycluster", "bft policy show > policy.toml", "bft policy apply policy.toml"),
)
def policy() -> None:
    """Show and change roles, grants, quotas and the store limit.

    \b
    A policy is a TOML file:
      revision = 3                 # the revision that was edited (default: 0)
      access_control = true        # if false, every client may do everything
      store_limit = "4 GiB"
      read_journal = ["west/*"]    # clients that may read the entire journal
      [roles.orders]
      readwrite = ["order/*"]      # all keys that begin with order/
      read = ["price"]
      read_tables = ["orders"]     # for `bft table`; "*" means all tables
      [grants]
      "north/*" = ["orders"]       # all clients of the member north
      "south/audit" = ["root"]     # the built-in role with all keys and roles
      [quotas."order/"]
      size = "100 MiB"
      keys = 50000
    """  # noqa: D301 (click keeps the lines after the character \b)


@policy.command(epilog=examples("bft policy show --cluster mycluster > policy.toml", "bft policy show --as alice"))
@admin_options
@json_option
def show(*, as_json: bool, target: Target) -> None:
    """Print the current policy in the format that `apply` reads. An ordinary client sees only its own rights."""
    import tomli_w

    from bft.common.config.policy import policy_document

    found = as_member(target, lambda own: own.admin.policy())
    document = {"revision": found.revision} | policy_document(found)
    if as_json:
        print_json(document)
    else:
        click.echo(tomli_w.dumps(document), nl=False)


@policy.command(epilog=examples("bft policy apply policy.toml --cluster mycluster"))
@file_argument
@click.option("--dry-run", is_flag=True, help="Show the changes and their effects without proposing them.")
@proposal_options
def apply(file: Path, *, dry_run: bool, valid_ns: int, reason: str, target: Target) -> None:
    """Show how FILE differs from the current policy, and propose the changes.

    The cluster applies all changes atomically as soon as enough members have approved them. Any rule that is missing
    from FILE is removed. Lowering a limit does not delete data; it only prevents the store from growing. FILE is
    rejected unless its `revision` is the current one, because an outdated file would undo more recent changes.
    """
    from bft.common.config.policy import load_policy
    from bft.ops.governance.policy_file import apply_policy

    load_policy(file)  # report mistakes in the file before contacting the cluster
    as_member(target, lambda own: apply_policy(own, file, dry_run=dry_run, valid_ns=valid_ns), reason=reason)
