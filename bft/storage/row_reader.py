"""Reading rows from a saved state that its replica may be modifying, without locking or writing anything.

The replica is unaware of this reader, so it may reuse index pages and block positions at any time.  An affected row
fails its checksum and is treated as absent.  LMDB, however, trusts its pages and may crash on one that has changed or
is damaged.  The reading is therefore done in a child process.
"""

from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import lmdb

from bft.releases.child import Child, ChildFailed, Parent, discard_output
from bft.storage.block_format import BLOCKS_FILE, INDEX_FILE, present_file, read_content


class RowReader:
    """Reads rows through a child process.  Each call to `read` sees the latest commit."""

    def __init__(self, state: Path) -> None:
        """Check that the state's files can be opened.  Raises OSError if they cannot."""
        for name in (INDEX_FILE, BLOCKS_FILE):
            present_file(state, name).open("rb").close()
        self._state = state
        self._child: Child | None = None

    def read(self, names: Sequence[bytes]) -> list[bytes] | None:
        """Return the content of each row, or None if the index could not be read.

        The content of a missing or damaged row is empty.
        """
        if self._child is None:
            self._child = Child(partial(_serve, self._state), is_fresh=True)
        self._child.send(names)
        try:
            contents: list[bytes] = self._child.receive()
        except ChildFailed:
            self.close()
            return None
        return contents or None

    def close(self) -> None:
        if self._child is not None:
            self._child.close()
            self._child = None


def _serve(state: Path, parent: Parent) -> None:
    discard_output()
    while True:
        parent.send(_contents(state, parent.receive()))


def _contents(state: Path, names: Sequence[bytes]) -> list[bytes]:
    """Read the rows, reopening the files each time because they grow and defragmentation replaces them."""
    with suppress(OSError, lmdb.Error), ExitStack() as opened:
        index = str(present_file(state, INDEX_FILE))
        env = opened.enter_context(lmdb.open(index, subdir=False, readonly=True, lock=False, readahead=False))
        with env.begin() as transaction:
            rows = [transaction.get(name) for name in names]
        blocks = opened.enter_context(present_file(state, BLOCKS_FILE).open("rb", buffering=0))
        return [read_content(blocks.fileno(), name, row) or b"" for name, row in zip(names, rows, strict=True)]
    return []
