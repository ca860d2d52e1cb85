"""`bft etcd`: lets etcd's clients use the cluster."""

from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final

import click

from bft.cli.calls import as_client
from bft.cli.options import PATH, cluster_directory
from bft.cli.output import examples
from bft.config import Address
from bft.errors import EnvironmentFailure

_UNIX: Final = "unix:"


class _Listen(click.ParamType[str]):
    """host:port, or unix:PATH."""

    name = "ADDRESS"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        text = str(value)
        if text.startswith(_UNIX) and len(text) > len(_UNIX):
            return text
        try:
            return str(Address.parse(text))
        except ValueError as error:
            self.fail(f"{error}, or as unix:PATH", param, ctx)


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
            self.fail(f'"{value}" is no URL of a gateway: write https://host:port, or http://host:port', param, ctx)


@click.command(
    epilog=examples(
        "bft etcd mycluster",
        "bft etcd mycluster --listen unix:/run/etcd.sock",
        "bft etcd mycluster --listen 10.0.0.5:2379 --certificate gateway.crt --key gateway.key --admit alice.crt",
    )
)
@cluster_directory
@click.option(
    "--listen",
    type=_Listen(),
    default="127.0.0.1:2379",
    show_default=True,
    help="Address for etcd clients: host:port, or unix:PATH.",
)
@click.option("--certificate", metavar="FILE", type=PATH, help="Serve with TLS; `bft ca etcd` makes this file.")
@click.option("--key", metavar="FILE", type=PATH, help="The certificate's key.")
@click.option(
    "--admit",
    "admitted",
    metavar="FILE",
    type=PATH,
    multiple=True,
    help="The certificate of a client that may connect with TLS. Repeat for each client.",
)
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
    certificate: Path | None,
    key: Path | None,
    admitted: tuple[Path, ...],
    advertise: str | None,
    members: tuple[str, ...],
    identity: str,
) -> None:
    """Serve etcd's v3 API, for programs that were written for etcd.

    An etcd client trusts any server that answers. So run a gateway beside each client: the gateway checks that enough
    replicas agree. Any number of gateways may work side by side. docs/etcd.md lists the differences from etcd.

    The gateway's identity needs permission to read all keys, and a program that reaches the address can use the whole
    store. So an address that other machines reach needs a certificate, and then each client needs a certificate too,
    which you name with --admit; `bft ca etcd` makes both kinds.
    """
    if (certificate is None) != (key is None):
        raise click.UsageError("--certificate and --key belong together")
    if certificate is None and not _is_local(listen):
        raise click.UsageError(
            f"other machines may reach {listen}: give --certificate and --key, which `bft ca etcd` makes"
        )
    if certificate is not None and not admitted:
        raise click.UsageError("no client could connect: give --admit with the certificate of each client")
    if certificate is None and admitted:
        raise click.UsageError("--admit needs TLS: give --certificate and --key")
    try:
        from bft.etcd.credentials import load_credentials
        from bft.etcd.run import run
    except ModuleNotFoundError as error:
        raise EnvironmentFailure(f"{error.name} is not installed: run `pip install '.[etcd]'` in the clone") from error
    import uvloop

    credentials = load_credentials(directory, certificate, key, admitted) if certificate and key else None
    scheme = "" if listen.startswith(_UNIX) else "http://" if credentials is None else "https://"
    uvloop.run(
        run(
            directory,
            listen,
            identity=identity,
            credentials=credentials,
            url=advertise or scheme + listen,
            members=members,
            ready=lambda: click.echo(f"serving etcd clients at {listen}"),
        )
    )


def _is_local(listen: str) -> bool:
    if listen.startswith(_UNIX):
        return True
    host = Address.parse(listen).host
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
