"""Runs a gateway until a signal arrives."""

import asyncio
import logging
import signal
from collections.abc import Callable
from pathlib import Path

import grpc

from bft.client import connect
from bft.config import load_cluster
from bft.etcd.gateway import Gateway
from bft.etcd.port import listening


async def run(
    directory: Path,
    address: str,
    *,
    identity: str,
    credentials: grpc.ServerCredentials | None = None,
    ready: Callable[[], object],
) -> None:
    """Serve etcd's clients at `address` until SIGINT or SIGTERM; `ready` is called when clients may connect.

    Raises BftError when the cluster does not answer, EnvironmentFailure when the address cannot be bound.
    """
    logging.basicConfig()  # gRPC logs a handler's unexpected exception, which is invisible without a log handler
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    name = load_cluster(directory).cluster
    async with connect(directory, identity=identity) as cluster:
        gateway = Gateway(cluster, name=name, address=_url(address, credentials))
        following = asyncio.create_task(gateway.follower.run())
        async with listening(gateway, address, credentials):
            ready()
            stopping = asyncio.create_task(stop.wait())
            await asyncio.wait([following, stopping], return_when=asyncio.FIRST_COMPLETED)
        if following.done():
            following.result()  # the follower ends only with an error
        following.cancel()


def _url(address: str, credentials: grpc.ServerCredentials | None) -> str:
    if address.startswith("unix:"):
        return address
    return f"{'http' if credentials is None else 'https'}://{address}"
