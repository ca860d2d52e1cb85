"""Reading every row of a damaged state, and copying the intact blocks to new files.

LMDB trusts its pages, so reading a damaged page may crash the process.  The reading is therefore done in a child
process, which runs this module with the state's directory and, optionally, the directory for the copy.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from enum import IntEnum
from pathlib import Path
from typing import Final

import lmdb

from bft.errors import EnvironmentFailure
from bft.execution.state.nodes import is_sound
from bft.replica.storage.block_file import BlockFile
from bft.replica.storage.block_format import (
    BLOCKS_FILE,
    HEAD,
    INDEX_FILE,
    INLINE,
    checked,
    finish_replacing,
    read_content,
)
from bft.replica.storage.disk_space import DiskFull, DiskSpace
from bft.replica.storage.gaps import SPACE, Space, are_gaps_sound

_CRASHES: Final = (-signal.SIGSEGV, -signal.SIGBUS, -signal.SIGABRT, -signal.SIGFPE)
_COMMIT_BYTES: Final = 8 << 20  # a crash loses at most this much of the copy


class Reading(IntEnum):
    """The outcome of reading a state, which is also the exit code of the child process."""

    SOUND = 0
    DAMAGED = 3
    NO_SPACE = 4  # for the whole copy


def read_all(source: Path, copy: Path | None = None) -> Reading:
    """Read all rows in `source`.  If `copy` is given, durably write the intact rows there.

    Raises OSError or EnvironmentFailure if reading fails for any reason other than damaged data or a full disk.
    """
    finish_replacing(source)
    (source / INDEX_FILE).open("rb").close()  # gives a clearer error than LMDB would
    command = [sys.executable, "-P", "-m", __name__, *[str(path) for path in (source, copy) if path is not None]]
    # The child gets the parent's module path: not every installation is where Python looks by default.
    modules = {"PYTHONPATH": os.pathsep.join(sys.path)}
    done = subprocess.run(command, capture_output=True, text=True, env=os.environ | modules, check=False)  # noqa: S603
    if done.returncode in _CRASHES:
        return Reading.DAMAGED
    if done.returncode not in set(Reading):
        reason = done.stderr.strip().rpartition("\n")[2] or f"exit code {done.returncode}"
        raise EnvironmentFailure(f"{source}: could not be read ({reason}): fix the problem, then try again")
    return Reading(done.returncode)


def _rows(source: Path) -> Iterator[tuple[bytes, bytes | None]]:
    """Yield the head, then the name and content of each block.  The content is None where something is damaged.

    A scan stops at a page that LMDB cannot follow, so in that case a second scan starts from the other end.
    """
    size = (source / INDEX_FILE).stat().st_size
    try:
        env = lmdb.open(str(source), map_size=max(size, 1 << 20), readonly=True, lock=False)
        head = env.begin().get(HEAD)
        if head is not None:
            yield HEAD, checked(HEAD, head)
    except (lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.InvalidError):
        yield HEAD, None
        return
    blocks = os.open(source / BLOCKS_FILE, os.O_RDONLY | os.O_CREAT, 0o600)  # a missing file is treated as empty
    for is_forward in (True, False):
        with suppress(lmdb.Error), env.begin() as transaction:
            cursor = transaction.cursor()
            rows = cursor.iternext() if is_forward else cursor.iterprev()
            for name, row in rows:
                # Skip the gaps, as the copy has its own, and the remnants, which may list a damaged tree as complete.
                if name < SPACE and name not in INLINE:
                    content = read_content(blocks, name, row)
                    yield name, content if content is not None and is_sound(name, content) else None
            space = checked(SPACE, transaction.get(SPACE))
            if transaction.stat()["entries"] and not (space and are_gaps_sound(transaction, Space.decode(space))):
                yield SPACE, None
            return
        yield b"", None


def _main(source: Path, copy: Path | None = None) -> Reading:
    file = None if copy is None else BlockFile(copy, DiskSpace(copy.parent), sync=True, commit_bytes=_COMMIT_BYTES)
    is_whole = True
    try:
        for name, content in _rows(source):
            is_whole = is_whole and content is not None
            if file is not None and content is not None:
                file.put(name, content)
                if name == HEAD:
                    file.flush()
        if file is not None:
            file.flush()
    except DiskFull:
        return Reading.NO_SPACE
    return Reading.SOUND if is_whole else Reading.DAMAGED


if __name__ == "__main__":
    sys.exit(_main(*map(Path, sys.argv[1:])))
