"""One replica as a process: its `rounds` around the core, its `storage` (the WAL and the state), and `monitoring`.

`node` connects them to real sockets, files and clocks.  This package may import `bft.common` and the folders below it,
except `bft.service`.  It never imports the SDK.
"""

import bft.replica.logs  # noqa: F401 (imported first, because it controls what structlog loads)
from bft.replica.node import Node
from bft.replica.run import run

__all__ = ["Node", "run"]
