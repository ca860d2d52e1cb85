"""`python -m tests.e2e.stalled_replica DIR` is a replica that votes, but ignores the answers that would catch it up."""

import sys
from pathlib import Path
from unittest.mock import patch

from bft.consensus.replica import Replica
from bft.replica.run import run


def _ignore(*_: object) -> None:
    pass


if __name__ == "__main__":
    with patch.multiple(Replica, _on_batches=_ignore, _on_state_chunk=_ignore):
        sys.exit(run(Path(sys.argv[1])))
