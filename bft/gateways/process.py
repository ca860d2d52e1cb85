"""The beginning and the end of a gateway's process."""

import asyncio
import gc
import logging
import signal
from time import monotonic
from typing import Final

from bft.client import Client
from bft.gateways.credentials import GatewayCredentials
from bft.net.log_output import protect_output
from bft.net.tcp import allow_open_files

GRACE_S: Final = 10.0  # for calls in flight at shutdown
POSITIONS_S: Final = 3.0  # before that, for telling the watchers and subscribers where to resume
_OPEN_FILES: Final = 65_536
# Reference counts free a call's objects when it ends.  With the default of 700, the garbage collector looks at those of
# every call in progress several times.
_YOUNG_OBJECTS_MAX: Final = 20_000
_LINES_MAX: Final = 20  # of one kind, in a minute


class _Rationed(logging.Filter):
    """Lets a few lines of each kind pass in a minute, so that no client or stranger fills the disk."""

    def __init__(self) -> None:
        super().__init__()
        # By place in the code: when the minute began, and the lines since.
        self._lines: dict[object, tuple[float, int]] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        now = monotonic()
        kind = (record.pathname, record.lineno)
        began, lines = self._lines.get(kind, (now, 0))
        self._lines[kind] = began, lines = (began, lines + 1) if now < began + 60 else (now, 1)
        if lines == _LINES_MAX:
            record.msg = f"{record.msg} (no more such lines for up to a minute)"
        return lines <= _LINES_MAX


def begin(cluster: Client, credentials: GatewayCredentials | None) -> asyncio.Event:
    """Let the credentials follow the members of the open `cluster`; returns an event that SIGINT and SIGTERM set.

    Before this call a signal ends the process at once.
    """
    protect_output()
    log = logging.StreamHandler()
    log.addFilter(_Rationed())
    logging.basicConfig(format="%(message)s", handlers=[log])
    allow_open_files(_OPEN_FILES)
    gc.freeze()  # the modules are permanent
    gc.set_threshold(_YOUNG_OBJECTS_MAX)
    if credentials is not None:
        credentials.authorities = lambda: cluster.cluster.authorities
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    return stop
