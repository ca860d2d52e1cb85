"""Reads rows of a state that its replica may be writing, without a lock and without a write.

The replica does not know of this reader, and so uses pages of the index and places of blocks again at any time.  Such a
row fails its checksum and counts as absent.  But LMDB trusts its pages, and may end the process that reads a changed or
damaged page.  Therefore another process reads: this module, run with the state's directory.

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

from bft.messagepack import pack, unpack
from bft.storage.block_format import BLOCKS_FILE, INDEX_FILE, present_file, read_content

_LENGTH_BYTES: Final = 4


class RowReader:
    """Each `read` sees the latest commit."""

    def __init__(self, state: Path) -> None:
        """Raises OSError if the files cannot be read."""
        for name in (INDEX_FILE, BLOCKS_FILE):
            present_file(state, name).open("rb").close()
        self._state = state
        self._process: subprocess.Popen[bytes] | None = None

    def read(self, names: Sequence[bytes]) -> list[bytes] | None:
        """The contents, empty for a row that is absent or damaged; None if the index could not be read."""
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
    """Opens the files each time, because they grow, and a defragmentation replaces them."""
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
