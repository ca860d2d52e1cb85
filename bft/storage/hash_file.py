"""The sparse file that stores a `bft.journal.hashes.HashTree`, on a replica or in an archive."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from bft.storage import files

HASHES: Final = "hashes"


class SparseFile:
    """A `HashFile` that is created on the first write.  It keeps no descriptor open between calls and never syncs."""

    def __init__(self, path: Path) -> None:
        self.path: Final = path

    def read(self, offset: int, length: int) -> bytes:
        with suppress(OSError, OverflowError):
            descriptor = os.open(self.path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
            try:
                return os.pread(descriptor, length, offset)
            finally:
                os.close(descriptor)
        return b""

    def write(self, offset: int, data: bytes) -> None:
        descriptor = os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, 0o600)
        try:
            files.write_at(descriptor, data, offset)
        finally:
            os.close(descriptor)
