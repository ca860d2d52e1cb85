"""Reading rows from a saved state that its replica may be modifying, without locking or writing anything.

The replica is unaware of this reader, so it may reuse index pages and block positions at any time.  An affected row
fails its checksum and is treated as absent.  LMDB, however, trusts its pages and may crash on one that has changed or
is damaged.  The reading is therefore done in a child process, which runs this module with the state's directory.

    question, answer    u32 length, then a MessagePack array of names, or of their contents; empty: absent
"""

import os
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import IO, Final

import lmdb

from bft.protocol.messagepack import pack, unpack
from bft.replica.storage.block_format import BLOCKS_FILE, INDEX_FILE, present_file, read_content

_LENGTH_BYTES: Final = 4


class RowReader:
    """Reads rows through a child process.  Each call to `read` sees the latest commit."""

    def __init__(self, state: Path) -> None:
        """Check that the state's files can be opened.  Raises OSError if they cannot."""
        for name in (INDEX_FILE, BLOCKS_FILE):
            present_file(state, name).open("rb").close()
        self._state = state
        self._process: subprocess.Popen[bytes] | None = None

    def read(self, names: Sequence[bytes]) -> list[bytes] | None:
        """Return the content of each row, or None if the index could not be read.

        The content of a missing or damaged row is empty.
        """
        process = self._process = self._process or subprocess.Popen(  # noqa: S603 (this very module)
            [sys.executable, "-P", "-m", __name__, str(self._state)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
        )
        with suppress(BrokenPipeError):
            if process.stdin and process.stdout:
                _send(process.stdin, names)
                contents = _receive(process.stdout)
                if contents is not None:
                    return contents or None
        self.close()
        return None

    def close(self) -> None:
        process = self._process
        self._process = None
        if process is not None:
            process.kill()
            process.communicate()


def _send(pipe: IO[bytes], items: Sequence[bytes]) -> None:
    data = pack(tuple(items))
    pipe.write(len(data).to_bytes(_LENGTH_BYTES) + data)
    pipe.flush()


def _receive(pipe: IO[bytes]) -> list[bytes] | None:
    length = int.from_bytes(pipe.read(_LENGTH_BYTES))
    data = pipe.read(length)
    return list(unpack(data)) if 0 < length == len(data) else None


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


def _main(state: Path) -> None:
    while (names := _receive(sys.stdin.buffer)) is not None:
        _send(sys.stdout.buffer, _contents(state, names))


if __name__ == "__main__":
    _main(Path(sys.argv[1]))
