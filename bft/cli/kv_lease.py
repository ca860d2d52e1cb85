"""`bft kv lease`: leases, with which keys end together."""

import secrets
from typing import TYPE_CHECKING, Any, Final

import click

from bft.cli.asking import as_line, asked, common, field
from bft.cli.output import Group, examples, print_json
from bft.cli.real import Real

if TYPE_CHECKING:
    from bft.client import DeleteRangeResult
    from bft.ops.receipts import RecordingClient
    from bft.statemachine.kv import Leases, LeaseStatus

LEASE: Final = click.IntRange(1, (1 << 63) - 1)


@click.group(
    cls=Group,
    epilog=examples(
        "id=$(bft kv lease grant 60)",
        "bft kv put worker/7 ready --lease $id",
        "bft kv lease renew $id",
        "bft kv lease revoke $id",
    ),
)
def lease() -> None:
    """Grant, renew and revoke leases: the keys of a lease are gone when it is over.

    The lease ends by itself unless it is renewed in time.
    """


@lease.command(epilog=examples("bft kv lease grant 60 --cluster mycluster"))
@click.argument("ttl", metavar="SECONDS", type=Real(1e-9, 1e9))
@common
def grant(ttl: float, *, as_json: bool, **where: Any) -> None:
    """Begin a lease that lasts for SECONDS, and print its number."""
    from bft.statemachine import kv

    number = secrets.randbelow(kv.LEASE_MAX) + 1
    with asked(where, lambda client: client.call(kv.encode_lease_grant(number, ttl))):
        if as_json:
            print_json({"lease": number, "ttl": ttl})
        else:
            click.echo(number)


@lease.command(epilog=examples("bft kv lease renew 4711 --cluster mycluster"))
@click.argument("number", metavar="LEASE", type=LEASE)
@common
def renew(number: int, *, as_json: bool, **where: Any) -> None:
    """Begin the time of LEASE anew."""
    from bft.statemachine import kv

    with asked(where, lambda client: client.call(kv.encode_lease_keep_alive(number))) as result:
        ttl = kv.decode_lease_keep_alive(result.value)
        if as_json:
            print_json({"lease": number, "ttl": ttl})
        else:
            click.echo(f"lasts {ttl:g} s from now")


@lease.command(epilog=examples("bft kv lease revoke 4711 --cluster mycluster"))
@click.argument("number", metavar="LEASE", type=LEASE)
@common
def revoke(number: int, *, as_json: bool, **where: Any) -> None:
    """End LEASE and remove its keys."""
    from bft.statemachine import kv

    async def ask(client: "RecordingClient") -> "DeleteRangeResult":
        return kv.decode_lease_revoke((await client.call(kv.encode_lease_revoke(number))).value)

    with asked(where, ask) as removed:
        if as_json:
            print_json({"lease": number, "deleted": removed.deleted, "revision": removed.revision})
        else:
            click.echo(f"revoked, keys removed: {removed.deleted}")


@lease.command(epilog=examples("bft kv lease status 4711 --cluster mycluster"))
@click.argument("number", metavar="LEASE", type=LEASE)
@common
def status(number: int, *, as_json: bool, **where: Any) -> None:
    """Print how long LEASE lasts at least, and its keys, the first 1000."""
    from bft.statemachine import kv

    async def ask(client: "RecordingClient") -> "LeaseStatus":
        return kv.decode_lease_status((await client.call(kv.encode_lease_status(number))).value)

    with asked(where, ask) as found:
        if as_json:
            keys = [field("key", key) for key in found.keys]
            print_json({"lease": number, "remaining": found.remaining, "ttl": found.ttl, "keys": keys})
        else:
            click.echo(f"lasts {found.remaining:.1f} s of {found.ttl:g} s")
            for key in found.keys:
                click.echo(as_line(key))


@lease.command("list", epilog=examples("bft kv lease list --cluster mycluster"))
@common
def list_(*, as_json: bool, **where: Any) -> None:
    """Print the numbers of all leases, the first 1000."""
    from bft.statemachine import kv

    async def ask(client: "RecordingClient") -> "Leases":
        return kv.decode_leases((await client.call(kv.encode_leases())).value)

    with asked(where, ask) as found:
        if as_json:
            print_json({"leases": found.leases})
        else:
            for number in found.leases:
                click.echo(number)
