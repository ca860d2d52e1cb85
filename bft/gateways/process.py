"""The beginning and the end of a gateway's process."""

import asyncio
import logging
import signal
from typing import Final

from bft.client import Client
from bft.gateways.credentials import Credentials

GRACE_S: Final = 10.0  # for calls in flight at shutdown
POSITIONS_S: Final = 3.0  # before that, for telling the watchers and subscribers where to resume


def begin(cluster: Client, credentials: Credentials | None) -> asyncio.Event:
    """Let the credentials follow the members of the open `cluster`; returns an event that SIGINT and SIGTERM set.

    Before this call a signal ends the process at once.
    """
    logging.basicConfig(format="%(message)s")
    if credentials is not None:
        credentials.authorities = lambda: cluster.cluster.authorities
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    return stop
