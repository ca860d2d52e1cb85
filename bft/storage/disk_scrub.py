"""Reads a saved state from disk again and computes the root, in a separate process because hashing takes long.

Run as a module with the environment's directory, the expected root, and SHA-256 of the expected head; nothing may write
to the file meanwhile.
"""

import contextlib
import errno
import os
import subprocess
import sys
from hashlib import sha256
from pathlib import Path
from typing import Final

import lmdb
import structlog

from bft.state.streaming_root import root_of
from bft.storage.damage import find_damage
from bft.storage.overlay import Items

_DAMAGED: Final = 3  # every other exit code says that the file was not read to the end
_NICE: Final = 15
_log = structlog.get_logger()


def begin(environment: Path, root: bytes, head: bytes) -> subprocess.Popen[str]:
    """Begin to read.  The file is first dropped from the page cache, so that the data comes from the disk."""
    descriptor = os.open(environment / "data.mdb", os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    finally:
        os.close(descriptor)
    command = [sys.executable, "-P", "-m", __name__, str(environment), root.hex(), sha256(head).hexdigest()]
    # The child gets the parent's module path: not every installation is where Python looks by default.
    modules = {"PYTHONPATH": os.pathsep.join(sys.path)}
    return subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=os.environ | modules)  # noqa: S603


def outcome(process: subprocess.Popen[str]) -> str | None:
    """Wait for the process.  Returns the damage found; None if there is none or the file was not read whole."""
    _, stderr = process.communicate()
    last_line = stderr.strip().rpartition("\n")[2]
    if process.returncode == _DAMAGED:
        return last_line
    if process.returncode:  # the process was killed, or had too little memory
        _log.warning("the saved state could not be read again", code=process.returncode, error=last_line)
    return None


def _find_corruption(environment: Path, root: str, head_digest: str) -> str | None:
    """Look for damage in the saved state.  Raises whatever hinders the reading."""
    try:
        if (damage := find_damage(environment)) is not None:
            return damage
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return str(error)  # a bad sector: a rewritten file gets other sectors
    size = (environment / "data.mdb").stat().st_size
    env = lmdb.open(str(environment), map_size=max(size, 1 << 20), max_dbs=3, readonly=True, lock=False, readahead=True)
    try:
        heads = env.open_db(b"head", create=False)
        items = Items(env, create=False)
    except lmdb.NotFoundError as error:
        return str(error)
    with env.begin() as transaction:
        if sha256(transaction.get(b"head", b"", db=heads)).hexdigest() != head_digest:
            return "its head is not what was written"
        try:
            found = root_of(items.read(transaction)).hex()
        except ValueError as error:
            return str(error)
    return None if found == root else f"its root is {found[:16]}, certified is {root[:16]}"


if __name__ == "__main__":
    with contextlib.suppress(PermissionError):  # a service manager may forbid `nice`; read anyway
        os.nice(_NICE)
    damage = _find_corruption(Path(sys.argv[1]), *sys.argv[2:])
    if damage is not None:
        sys.stderr.write(f"{damage}\n")
        sys.exit(_DAMAGED)
