"""`bft cluster dashboard`: the cluster in the browser, live."""

from pathlib import Path
from typing import Final

import click

from bft.cli.operands import cluster_directory
from bft.cli.output import examples

_PORTS_APART: Final = 100  # from the administrators' ports, as these are from the clients'


@click.command(
    epilog=examples("bft cluster dashboard mycluster", "bft cluster dashboard prod --listen 0.0.0.0 --port 8080")
)
@cluster_directory
@click.option("--listen", metavar="ADDRESS", default="127.0.0.1", show_default=True, help="Address to listen on.")
@click.option(
    "--port", "-p", type=click.IntRange(0, 65_535), help="Port to listen on. Default: 100 above replica 0's /status."
)
def dashboard(directory: Path, listen: str, port: int | None) -> None:
    """Show the cluster in DIR in the browser, live, until Ctrl-C.

    While a page is open, it asks the replicas what `bft cluster status` asks, and changes nothing. There is no login:
    anybody who reaches the address sees the condition of the cluster, but none of its data.
    """
    import asyncio

    from bft.config import Address
    from bft.ops.dashboard.server import serve
    from bft.ops.directory import Home

    home = Home.open(directory)
    if port is None:
        port = (home.admin_address(0).port + _PORTS_APART) % 65_536
    asyncio.run(serve(home, Address(listen, port), ready=lambda at: click.echo(f"open http://{at}/ (Ctrl-C ends it)")))
