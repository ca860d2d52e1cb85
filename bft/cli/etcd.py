"""`bft etcd`: lets etcd's clients use the cluster.  `bft etcd import` takes over their data."""

import re
import signal
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from bft.cli.calls import as_administrator, as_client
from bft.cli.gateways import UNIX, credentials_for, listener_options, needing_extra
from bft.cli.options import PATH, Real, cluster_directory
from bft.cli.output import examples
from bft.config import Address

if TYPE_CHECKING:
    from bft.gateways.etcd.importer import Imported

_PROGRESS_S: Final = 2.0  # between two lines
_IMPORT_EXIT_CODES: Final = """\b
Exit codes:
  0  done, with a warning if etcd has changed meanwhile
  1  the store refuses, a key or value is too long, or etcd has compacted
  3  a certificate or a setting is wrong
  4  etcd does not answer, or refuses
  7  too few replicas answer
  130  interrupted

"""


class _Url(click.ParamType[str]):
    """http://host:port, or https://host:port."""

    name = "URL"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        scheme, _, address = str(value).removesuffix("/").partition("://")
        try:
            if scheme not in {"http", "https"}:
                raise ValueError(scheme)
            return f"{scheme}://{Address.parse(address)}"
        except ValueError:
            self.fail(f'"{value}" is no URL: write https://host:port, or http://host:port', param, ctx)


class _GatewayCommand(click.Command):
    """`bft etcd` takes a directory, so it is no group.  A directory with the name `import` is `./import`."""

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        if args[:1] == ["import"]:
            return import_.make_context(f"{info_name} import", args[1:], parent, **extra)
        return super().make_context(info_name, args, parent, **extra)


@click.command(
    cls=_GatewayCommand,
    epilog=examples(
        "bft etcd mycluster",
        "bft etcd mycluster --listen unix:/run/etcd.sock",
        "bft etcd mycluster --listen 10.0.0.5:2379 --certificate gateway.crt --key gateway.key --admit alice.crt",
    ),
)
@cluster_directory
@listener_options("127.0.0.1:2379")
@click.option("--advertise", type=_Url(), help="Where clients reach this gateway. Default: the address of --listen.")
@click.option(
    "--member",
    "members",
    type=_Url(),
    multiple=True,
    help="Another gateway, for clients that take their endpoints from the member list. Repeat for each gateway.",
)
@as_client
def etcd(
    directory: Path,
    *,
    listen: str,
    listen_admin: Address | None,
    certificate: Path | None,
    key: Path | None,
    admitted: tuple[Path, ...],
    advertise: str | None,
    members: tuple[str, ...],
    identity: str,
) -> None:
    """Serve etcd's v3 API, for programs that were written for etcd.

    An etcd client trusts any server that answers, so run a gateway beside each client. The gateway checks that enough
    replicas agree. Any number of gateways may work side by side. docs/coding/etcd.md lists the differences from etcd.

    Any program that can reach the gateway acts with its identity. If other machines can reach it, the gateway therefore
    needs a certificate, and so does each client, which you name with --admit. `bft ca gateway` makes both kinds.

    To take over the keys and leases of a running etcd, see `bft etcd import --help`.
    """
    credentials = credentials_for(directory, listen, certificate, key, admitted, http2=True)
    with needing_extra("etcd"):
        from bft.gateways.etcd.run import run
    import uvloop

    from bft.gateways.listener import activated_address

    listen = activated_address() or listen
    scheme = "" if listen.startswith(UNIX) else "http://" if credentials is None else "https://"
    uvloop.run(
        run(
            directory,
            listen,
            identity=identity,
            credentials=credentials,
            admin_address=listen_admin,
            url=advertise or scheme + listen,
            members=members,
            ready=lambda: click.echo(f"serving etcd clients at {listen}"),
        )
    )


@click.command(
    "import",
    epilog=_IMPORT_EXIT_CODES
    + examples(
        "bft etcd import mycluster --endpoint http://127.0.0.1:2379",
        "bft etcd import mycluster --endpoint https://10.0.0.9:2379 --cacert ca.crt --cert alice.crt --key alice.key",
    ),
)
@cluster_directory
@click.option("--endpoint", type=_Url(), required=True, help="The client URL of one member of etcd.")
@click.option("--cacert", metavar="FILE", type=PATH, help="The certificate of etcd's CA. Default: the system's CAs.")
@click.option("--cert", metavar="FILE", type=PATH, help="A certificate that etcd admits.")
@click.option("--key", metavar="FILE", type=PATH, help="The certificate's key.")
@click.option("--user", metavar="NAME[:PASSWORD]", help="A user of etcd. Without a password, the command asks.")
@click.option(
    "--holder",
    metavar="NAME",
    default="default",
    show_default=True,
    help="The name that holds the imported leases: the name in the certificate of the gateway's identity.",
)
@click.option(
    "--timeout", type=Real(0.01), default=30.0, show_default=True, help="Seconds to wait for etcd or the cluster."
)
@as_administrator
def import_(
    directory: Path,
    *,
    endpoint: str,
    cacert: Path | None,
    cert: Path | None,
    key: Path | None,
    user: str | None,
    holder: str,
    timeout: float,
    identity: str,
) -> None:
    """Copy a running etcd's keys, revisions, versions and leases into a store that was never written.

    Stop the programs that write to etcd first. Locks keep their holders, and a watch goes on or is told to read anew.
    The store refuses all clients until an import has ended. After a failure, run the command again to begin anew.
    """
    if (cert is None) != (key is None):
        raise click.UsageError("--cert and --key belong together")
    if (cacert or cert) and not endpoint.startswith("https:"):
        raise click.UsageError("--cacert and --cert need an --endpoint that begins with https://")
    if not re.fullmatch(r"(?=.{1,64}\Z)([a-z][a-z0-9-]*/)?[A-Za-z0-9._-]+", holder):
        raise click.UsageError(f'"{holder}" is no name: give --holder the name in the certificate of the gateway')
    with needing_extra("etcd"):
        from bft.gateways.etcd import importer
    import asyncio

    from bft.client import connect

    tls = importer.tls_context(cacert, cert, key)
    login = None if user is None else _name_and_password(user)

    async def run() -> "Imported":
        async with (
            importer.reading(endpoint, tls=tls, user=login, timeout=timeout) as source,
            connect(directory, identity=identity, timeout=timeout) as cluster,
        ):
            return await importer.import_store(source, cluster.call, holder=holder, progress=_Progress().show)

    try:
        _report(asyncio.run(run()))
    except KeyboardInterrupt:
        click.echo("error: interrupted: run the import again; until then the store may refuse all clients", err=True)
        click.get_current_context().exit(128 + signal.SIGINT)


class _Progress:
    """Tells every few seconds how far an import is."""

    def __init__(self) -> None:
        self._shown_at = time.monotonic()

    def show(self, done: int, total: int) -> None:
        if time.monotonic() - self._shown_at >= _PROGRESS_S:
            self._shown_at = time.monotonic()
            click.echo(f"{done} of {total} keys", err=True)


def _name_and_password(user: str) -> tuple[str, str]:
    name, colon, password = user.partition(":")
    return name, password if colon else click.prompt("Password", hide_input=True, err=True)


def _report(imported: "Imported") -> None:
    click.echo(f"imported revision {imported.revision}: keys {imported.keys}, leases {imported.leases}")
    if imported.later_revisions:
        click.echo(
            f"warning: etcd went on to revision {imported.revision + imported.later_revisions}, and the store lacks "
            "those writes or ends of leases: stop etcd's writers and import into a new cluster, or do without the "
            "changes and restart etcd's clients",
            err=True,
        )
