"""`bft rights`: role-based access control and quotas, with the verbs of `etcdctl role` and `etcdctl user`."""

from typing import TYPE_CHECKING, Any

import click

from bft.cli.calls import admin_options, as_bytes, field
from bft.cli.options import OperandCommand
from bft.cli.output import Group, examples, print_json, print_table

if TYPE_CHECKING:
    from bft.governance.access_control import AccessControl


@click.group(
    cls=Group,
    epilog=examples(
        "export BFT_CLUSTER=mycluster",
        "bft rights add-role orders",
        "bft rights grant-permission orders readwrite order/ --prefix",
        "bft rights grant-role north orders",
        "bft rights grant-role admin root",
        "bft rights enable",
        "bft rights show",
    ),
)
def rights() -> None:
    """Manage access control and quotas: roles have permissions on keys, and certified names have roles.

    Until `enable`, every client may do everything. The role `root` may do everything, and only `root` may change access
    rights.
    """


rights.command_class = OperandCommand


@rights.command(epilog=examples("bft rights enable --cluster mycluster"))
@admin_options
def enable(**where: Any) -> None:
    """Enable access control: refuse every operation that no role permits.

    You need the role `root`, to rule out a lockout.
    """
    _change(where, "enable")
    click.echo("access control is enabled")


@rights.command(epilog=examples("bft rights disable --cluster mycluster"))
@admin_options
def disable(**where: Any) -> None:
    """Disable access control: every client may do everything. Roles and grants stay for the next `enable`."""
    _change(where, "disable")
    click.echo("access control is disabled")


@rights.command("add-role", epilog=examples("bft rights add-role orders"))
@click.argument("role")
@admin_options
def add_role(role: str, **where: Any) -> None:
    """Create ROLE, without any permission."""
    _change(where, "add-role", role)
    click.echo(f"added role {role}")


@rights.command("delete-role", epilog=examples("bft rights delete-role orders"))
@click.argument("role")
@admin_options
def delete_role(role: str, **where: Any) -> None:
    """Delete ROLE, and revoke the role from every holder."""
    _change(where, "delete-role", role)
    click.echo(f"deleted role {role}")


@rights.command(
    "grant-permission",
    epilog=examples(
        "bft rights grant-permission orders readwrite order/ --prefix",
        "bft rights grant-permission orders read price",
        "bft rights grant-permission auditor read '' --prefix",
    ),
)
@click.argument("role")
@click.argument("access", type=click.Choice(["read", "write", "readwrite"]))
@click.argument("key")
@click.argument("end", required=False)
@click.option("--prefix", is_flag=True, help="All keys that begin with KEY.")
@admin_options
def grant_permission(role: str, access: str, key: str, end: str | None, *, prefix: bool, **where: Any) -> None:
    """Permit ROLE to read or write KEY, or the keys from KEY up to but excluding END."""
    keys = _range(key, end, prefix=prefix)
    _change(where, "grant-permission", role, access, *keys)
    click.echo(f"{role} has {access} on {_described(keys)}")


@rights.command(
    "revoke-permission", epilog=examples("bft rights revoke-permission orders order/ --prefix --cluster mycluster")
)
@click.argument("role")
@click.argument("key")
@click.argument("end", required=False)
@click.option("--prefix", is_flag=True, help="All keys that begin with KEY.")
@admin_options
def revoke_permission(role: str, key: str, end: str | None, *, prefix: bool, **where: Any) -> None:
    """Revoke a permission from ROLE; name the keys exactly as in the grant."""
    keys = _range(key, end, prefix=prefix)
    _change(where, "revoke-permission", role, *keys)
    click.echo(f"{role} has no permission of its own on {_described(keys)} any more")


@rights.command("grant-role", epilog=examples("bft rights grant-role north orders"))
@click.argument("name")
@click.argument("role")
@admin_options
def grant_role(name: str, role: str, **where: Any) -> None:
    """Grant ROLE to the client or administrator with the certified name NAME."""
    _change(where, "grant-role", name, role)
    click.echo(f"{name} has the role {role}")


@rights.command("revoke-role", epilog=examples("bft rights revoke-role north orders"))
@click.argument("name")
@click.argument("role")
@admin_options
def revoke_role(name: str, role: str, **where: Any) -> None:
    """Revoke ROLE from NAME. The change applies to every operation that is executed afterwards."""
    _change(where, "revoke-role", name, role)
    click.echo(f"{name} does not have the role {role} any more")


@rights.command(
    "set-quota",
    epilog=examples("bft rights set-quota north/ --mib 100 --keys 50000", "bft rights set-quota north/  (removes it)"),
)
@click.argument("prefix")
@click.option("--mib", type=click.IntRange(0, 1 << 20), help="MiB that the keys may take. Default: any number.")
@click.option("--keys", type=click.IntRange(0, 1 << 40), help="How many keys there may be. Default: any number.")
@admin_options
def set_quota(prefix: str, mib: int | None, keys: int | None, **where: Any) -> None:
    """Limit the size and the number of the keys that begin with PREFIX, for all writers together.

    The size of a key includes the value and 512 bytes of overhead. Existing keys stay, even above the quota.
    """
    _change(where, "set-quota", as_bytes(prefix), None if mib is None else mib << 20, keys)
    click.echo(f"the quota of {_under(as_bytes(prefix))}: {_quota(mib, keys)}")


@rights.command("set-store-limit", epilog=examples("bft rights set-store-limit --mib 4096 --cluster mycluster"))
@click.option("--mib", type=click.IntRange(1, 1 << 20), required=True, help="MiB that the service's data may take.")
@admin_options
def set_store_limit(mib: int, **where: Any) -> None:
    """Change how much the whole store may hold, at all replicas and without a restart.

    Before you raise the limit, make sure that every replica has enough memory and disk space (docs/durability.md). A
    limit below the current size deletes nothing: the store only refuses to grow.
    """
    _change(where, "set-store-limit", mib << 20)
    click.echo(f"the store's limit: {mib} MiB")


@rights.command(epilog=examples("bft rights show --cluster mycluster", "bft rights show --as north --json"))
@admin_options
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def show(*, as_json: bool, **where: Any) -> None:
    """List roles and grants. A client without the role `root` sees only its own roles."""
    from bft.cli.calls import call_as_admin
    from bft.governance.access_control import AccessControl, encode_access_command

    found = AccessControl(call_as_admin(where, lambda admin: admin.rights(encode_access_command("show"))))
    if as_json:
        print_json(_document(found))
        return
    click.echo(f"access control is {'enabled' if found.enabled else 'disabled: every client may do everything'}")
    if found.roles:
        permissions = [
            (role, access, _described(keys)) for role, held in found.roles.items() for keys, access in held.items()
        ]
        permissions += [(role, "none", "") for role, held in found.roles.items() if not held]
        print_table(("role", "permission", "keys"), sorted(permissions))
    if found.users:
        print_table(("name", "roles"), [(name, ", ".join(sorted(held))) for name, held in found.users.items()])
    if found.quotas:
        quotas = [
            (_under(prefix), _quota(None if most is None else most / 2**20, keys))
            for prefix, (most, keys) in found.quotas.items()
        ]
        print_table(("keys", "quota"), quotas)
    if found.store_bytes_max is not None:
        click.echo(f"the store's limit: {found.store_bytes_max / 2**20:.10g} MiB")


def _quota(mib: float | None, keys: int | None) -> str:
    parts = [f"{mib:g} MiB" if mib is not None else "", f"{keys} keys" if keys is not None else ""]
    return ", ".join(filter(None, parts)) or "none"


def _document(found: "AccessControl") -> dict[str, Any]:
    return {
        "enabled": found.enabled,
        "roles": {
            role: [
                {"access": access, **field("start", start), **({"end": None} if end is None else field("end", end))}
                for (start, end), access in held.items()
            ]
            for role, held in found.roles.items()
        },
        "names": {name: sorted(held) for name, held in found.users.items()},
        "quotas": [
            {**field("prefix", prefix), "bytes_max": bytes_max, "keys_max": keys_max}
            for prefix, (bytes_max, keys_max) in found.quotas.items()
        ],
        "store_bytes_max": found.store_bytes_max,
    }


def _range(key: str, end: str | None, *, prefix: bool) -> tuple[bytes, bytes | None]:
    from bft.kv import prefix_end

    start = as_bytes(key)
    if prefix:
        if end is not None:
            raise click.UsageError("give one of END and --prefix")
        return start, prefix_end(start)
    return start, start + b"\0" if end is None else as_bytes(end)


def _under(prefix: bytes) -> str:
    from bft.kv import prefix_end

    return _described((prefix, prefix_end(prefix)))


def _described(keys: tuple[bytes, bytes | None]) -> str:
    from bft.service.grants import described

    return described(*keys)


def _change(where: dict[str, Any], *words: str | bytes | int | None) -> None:
    from bft.cli.calls import submit_command
    from bft.governance.access_control import encode_access_command
    from bft.protocol.messages import RequestKind

    command = encode_access_command(*words)
    submit_command(where, RequestKind.RIGHTS, command, lambda admin: admin.rights(command))
