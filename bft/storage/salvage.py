"""Reading every row of a damaged state, and copying the intact blocks to new files.

LMDB trusts its pages, so reading a damaged page may crash the process.  The reading is therefore done in a child
process.
"""

import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from pathlib import Path
from typing import Final

import lmdb

from bft.errors import EnvironmentFailure
from bft.releases.child import ChildFailed, discard_output, in_child
from bft.state.nodes import is_sound
from bft.storage.block_file import BlockFile
from bft.storage.block_format import (
    BLOCKS_FILE,
    HEAD,
    INDEX_FILE,
    INLINE,
    checked,
    finish_replacing,
    read_content,
)
from bft.storage.disk_space import DiskFull, DiskSpace
from bft.storage.gaps import SPACE, Space, are_gaps_sound

_CRASHES: Final = (signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT, signal.SIGFPE)
_COMMIT_BYTES: Final = 8 << 20  # a crash loses at most this much of the copy


class Reading(Enum):
    """The outcome of reading a state."""

    SOUND = auto()
    DAMAGED = auto()
    NO_SPACE = auto()  # for the whole copy


def read_all(source: Path, copy: Path | None = None) -> Reading:
    """Read all rows in `source`.  If `copy` is given, durably write the intact rows there.

    Raises OSError or EnvironmentFailure if reading fails for any reason other than damaged data or a full disk.
    """
    finish_replacing(source)
    (source / INDEX_FILE).open("rb").close()  # gives a clearer error than LMDB would
    try:
        return in_child(partial(_read, source, copy), is_fresh=True)
    except Exception as error:
        killed_by = error.killed_by if isinstance(error, ChildFailed) else None
        if killed_by in _CRASHES:
            return Reading.DAMAGED
        reason = f"killed by signal {killed_by}" if killed_by else f"{type(error).__name__}: {error}"
        raise EnvironmentFailure(f"{source}: could not be read ({reason}): fix the problem, then try again") from error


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
    except lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.InvalidError:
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


def _read(source: Path, copy: Path | None) -> Reading:
    discard_output()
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
