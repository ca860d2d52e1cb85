"""The copier's own files: the blocks of the state that the database contains, and of the next one."""

import os
import shutil
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

from bft.errors import EnvironmentFailure
from bft.state.blocks import Blocks
from bft.state.nodes import GENERATION_BYTES
from bft.state.remnants import Remnants
from bft.state.snapshot import Snapshot
from bft.storage.block_file import TOOL_COMMIT_BYTES, BlockFile
from bft.storage.data_copy import copy_tree
from bft.storage.directory import LOCK, DirectoryLock
from bft.storage.disk_space import DiskSpace
from bft.storage.row_reader import RowReader
from bft.storage.scratch import contents_of

_PREFIX: Final = "copy-of-"
_TOP: Final = "top"  # a file with the name of the copied state's top block


def find_cache(parent: Path, locations: Sequence[str]) -> Path:
    """Return the cache that was last used for any of a database's locations, or a new one for the first.

    The database itself must not name its cache, or it could make the copier forget the evidence of a rollback.
    """
    caches = [parent / sha256(location.encode()).hexdigest()[:16] for location in locations]
    return max(filter(os.path.exists, caches), key=_committed_at, default=caches[0])


def _committed_at(directory: Path) -> float:
    return max([file.stat().st_mtime for file in directory.glob(f"{_PREFIX}*/{_TOP}")], default=0)


def lock_cache(directory: Path) -> DirectoryLock:
    """Create the cache's directory if necessary, and lock it.  Raises EnvironmentFailure."""
    advice = "specify another directory with --cache"
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        names = {name for name in contents_of(directory) if not name.startswith(_PREFIX)}
    except OSError as error:
        raise EnvironmentFailure(f"{directory}: {error.strerror}; {advice}") from error
    if names - {LOCK}:
        raise EnvironmentFailure(f"{directory} is neither empty nor the cache of a copy; {advice}")
    return DirectoryLock.acquire(directory, rule="another copier is running, and each copy needs a cache of its own")


def clear_cache(directory: Path, *, keep: Path | None = None) -> None:
    """Delete the blocks in a locked cache.  Raises OSError."""
    for each in directory.glob(f"{_PREFIX}*"):
        if each != keep:
            shutil.rmtree(each)


def read_copied(directory: Path, cluster: str, remnants: Remnants) -> Snapshot | None:
    """Copy the committed state out of a cache that may be in use, or return None.  Raises BftError or OSError."""
    path = directory / f"{_PREFIX}{cluster}"
    if top := _committed_top(path):
        with suppress(FileNotFoundError), closing(RowReader(path)) as rows:
            return copy_tree(top, rows, remnants)
    return None


def _committed_top(path: Path) -> bytes:
    file = path / _TOP
    return file.read_bytes() if file.exists() else b""


class StateCache:
    """The blocks of one cluster's states in a locked cache.  Any method may raise StateDamage or BftError.

    A new state is saved here before the database commits it, and the previous one is deleted only afterwards.  After a
    crash, the cache therefore has whichever state the database contains, whose root is `copied_root`.  If the cache
    has no such state, the database was changed, and `copied` is the last state that was committed to it.
    """

    def __init__(self, directory: Path, cluster: str, copied_root: bytes) -> None:
        self._path = directory / f"{_PREFIX}{cluster}"
        self._file = BlockFile(self._path, DiskSpace(directory), sync=True, commit_bytes=TOOL_COMMIT_BYTES)
        blocks = Blocks(self._file)
        self.remnants: Final = Remnants(blocks, self._in_use)
        with ExitStack() as opened:
            opened.callback(self.close)
            self.remnants.load()
            top = self.remnants.complete_top(copied_root)
            if top is None:
                top = self.remnants.complete_top(_committed_top(self._path)[GENERATION_BYTES:])
            opened.pop_all()
        self.copied = None if top is None else Snapshot(blocks, top)  #: a certified state, unless it is missing

    def _in_use(self) -> list[bytes]:
        return [] if self.copied is None else [self.copied.name]

    def save(self) -> None:
        """Delete the blocks that are no longer needed, and make the rest durable."""
        while self.remnants.sweep():
            pass
        self._file.flush()

    def on_committed(self, state: Snapshot) -> None:
        """Note that the database now contains `state`, so earlier states and other clusters are not needed any more."""
        self.copied = state
        (self._path / _TOP).write_bytes(state.name)
        self.remnants.outdated_until = state.generation
        self.save()
        clear_cache(self._path.parent, keep=self._path)

    def close(self) -> None:
        self._file.close()
