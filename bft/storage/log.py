"""The logger that a replica shares with its storage.  `bft.replica.logs` decides where its lines go."""

import sys
from typing import Final

# If rich is installed, structlog loads it for tracebacks that we do not want, which costs 4 MiB in each replica.
if "rich" not in sys.modules:
    sys.modules["rich"] = None  # type: ignore[assignment]  # `import rich` fails until this is deleted
    import structlog

    del sys.modules["rich"]
import structlog

#: The only logger of a replica.  In a process that has not called `to_stderr`, it follows structlog's configuration.
OWN: Final = structlog.get_logger()
