"""Downloads the journal records of a segment from one replica, keeping many chunks in flight."""

import asyncio
import math
import time
from collections import deque
from typing import Final

from bft.client._direct.admin_connection import BadResponse
from bft.client._journal.sources import JournalSource
from bft.journal.sizes import CHUNK_BYTES
from bft.protocol.messages import Seq

_FIRST_CHUNKS: Final = 4
_CHUNKS_MAX: Final = 32  # 8 MiB: 400 MB a second at a round trip of 20 ms
_QUEUEING_S: Final = 0.2


class WrongLength(BadResponse):
    """The length of a chunk contradicts the signed entries."""


class Window:
    """The number of chunks to request from one replica at a time. It grows until answers start to queue up."""

    def __init__(self) -> None:
        self.chunks = _FIRST_CHUNKS
        self._fastest_s = math.inf

    def on_answer(self, took_s: float, *, was_alone: bool) -> None:
        """A chunk that was requested alone has waited behind no other, so it shows if the path has become slower."""
        self._fastest_s = took_s if was_alone else min(self._fastest_s, took_s)
        step = 1 if took_s <= 2 * self._fastest_s + _QUEUEING_S else -1
        self.chunks = min(max(self.chunks + step, 1), _CHUNKS_MAX)


class Download:
    """A stream of unverified bytes, from `offset` to `end`, of the segment that begins with batch `first`.

    The caller must close it with `aclose`.
    """

    def __init__(self, source: JournalSource, window: Window, first: Seq, offset: int, end: int) -> None:
        self._source = source
        self._window = window
        self._first = first
        self._asked = offset  # everything before this offset has been requested
        self._end = end
        self._chunks: deque[asyncio.Task[bytes | BadResponse]] = deque()
        self._unread = bytearray()

    def has(self, length: int) -> bool:
        """Return whether `length` bytes can be read without waiting."""
        return len(self._unread) >= length

    async def read(self, length: int) -> bytes | None:
        """Return the next `length` bytes, or None if the replica does not keep the segment. Raises BadResponse."""
        while not self.has(length):
            self._ask_ahead()
            chunk = await self._chunks[0]
            del self._chunks[0]
            if isinstance(chunk, BadResponse):
                raise chunk
            if not chunk:
                return None
            self._unread += chunk
        self._ask_ahead()
        data = bytes(memoryview(self._unread)[:length])
        del self._unread[:length]
        return data

    async def aclose(self) -> None:
        for task in self._chunks:
            task.cancel()
        await asyncio.gather(*self._chunks, return_exceptions=True)

    def _ask_ahead(self) -> None:
        while self._asked < self._end and len(self._chunks) < self._window.chunks:
            self._chunks.append(asyncio.create_task(self._fetch(self._asked, is_alone=not self._chunks)))
            self._asked += CHUNK_BYTES

    async def _fetch(self, offset: int, *, is_alone: bool) -> bytes | BadResponse:
        """Fetch one chunk. An error is returned rather than raised, because nobody may be left to catch it."""
        began = time.monotonic()
        try:
            chunk = await self._source.chunk(self._first, offset)
        except BadResponse as error:
            return error
        if chunk and len(chunk) != min(CHUNK_BYTES, self._end - offset):  # a trickle would never end
            return WrongLength("sent a chunk of the wrong length")
        self._window.on_answer(time.monotonic() - began, was_alone=is_alone)
        return chunk
