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


@click.command(
    epilog=examples(
        "bft etcd mycluster",
        "bft etcd mycluster --listen unix:/run/etcd.sock",
        "bft etcd mycluster --listen 10.0.0.5:2379 --certificate gateway.crt --key gateway.key",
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
@as_client
def etcd(directory: Path, listen: str, certificate: Path | None, key: Path | None, identity: str) -> None:
    """Serve etcd's v3 API, for programs that were written for etcd.

    An etcd client trusts any server that answers. So run a gateway beside each client: the gateway checks that enough
    replicas agree. Any number of gateways may work side by side. docs/etcd.md lists the differences from etcd.

    The gateway's identity needs permission to read all keys, and a program that reaches the address can use the whole
    store. So an address that other machines reach needs a certificate, and then each client needs a certificate too;
    `bft ca etcd` makes both kinds.
    """
    if (certificate is None) != (key is None):
        raise click.UsageError("--certificate and --key belong together")
    if certificate is None and not _is_local(listen):
        raise click.UsageError(
            f"other machines may reach {listen}: give --certificate and --key, which `bft ca etcd` makes"
        )
    try:
        from bft.etcd.credentials import server_credentials
        from bft.etcd.run import run
    except ModuleNotFoundError as error:
        raise EnvironmentFailure(f"{error.name} is not installed: run `pip install '.[etcd]'` in the clone") from error
    import uvloop

    credentials = None if certificate is None or key is None else server_credentials(directory, certificate, key)
    uvloop.run(
        run(
            directory,
            listen,
            identity=identity,
            credentials=credentials,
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
