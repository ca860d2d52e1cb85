"""What a client of a gateway may hold: connections, calls, watches and memory.

A *client* is the holder of one admitted certificate; without TLS, all programs together.  Each thing that a client has
open is a `Hold`: a connection holds its calls, and a call its watches.  A hold ends with its parent at the latest.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Mapping
from contextvars import ContextVar, Token
from enum import Enum
from typing import Final, Self

IDLE_S: Final = 120.0  # after once to twice this time, a connection without calls and an unread answer are ended
# Of requests and answers, besides those of the largest hold, so that a client can read a whole store.
BYTES_MAX: Final = 512 << 20
OWN_BYTES: Final = 8192  # that a hold always gets, so that renewals and unlocks pass while large answers wait
_ROOM_SHARE: Final = 3  # streams send more while less than this part of `BYTES_MAX` is held
_LARGE_BYTES: Final = 4 << 20  # a smaller hold is never taken for the largest
_log: Final = logging.getLogger(__name__)


class Limited(Enum):
    """The things that are counted, as an error names them."""

    CONNECTION = "connections"
    CALL = "calls in progress"
    STREAM = "streams and waiting calls"
    WATCH = "watches"


Limits = Mapping[Limited, int]


class Exhausted(Exception):
    """The client holds as much as it may."""


class Holdings:
    """All that one client holds."""

    def __init__(self, name: str, limits: Limits) -> None:
        self.name: Final = name  # for the log
        self.limits: Final = limits
        self.counts: Final[Counter[Limited | None]] = Counter()
        self.bytes = 0
        self.large: Final[set[Hold]] = set()
        self._waiting: Final = asyncio.Lock()  # held by the first task that waits for room
        self._freed: Final = asyncio.Event()

    def exceeds(self, limit: int, *, besides: int = 0) -> bool:
        """Whether the bytes are above `limit` without the largest hold, which has at least `besides` bytes."""
        if self.bytes - besides <= limit:
            return False
        return self.bytes - max([besides, *[hold.bytes for hold in self.large]]) > limit

    @property
    def has_room(self) -> bool:
        """Whether a stream may make its next response."""
        return not self.exceeds(BYTES_MAX // _ROOM_SHARE)

    async def wait_for_room(self) -> None:
        """Tasks go on one at a time, so each sees the bytes that the one before has added at once."""
        if not self.has_room or self._waiting.locked():
            async with self._waiting:
                while not self.has_room:
                    self._freed.clear()
                    await self._freed.wait()

    def free(self, size: int) -> None:
        self.bytes -= size
        self._freed.set()

    def hold(self, kind: Limited) -> "Hold":
        """Raises Exhausted."""
        return Hold(self, None, kind)

    def exhausted(self, held: str) -> Exhausted:
        """Log a refusal, and return the error for the client."""
        _log.warning("refused %s, which holds %s: close some, or start another gateway", self.name, held)
        return Exhausted(f"the gateway lets a client hold {held}")


class Hold:
    """One thing that a client has open, with the bytes in memory for it.  As a block, it is the `current` hold."""

    __slots__ = ("_kind", "_parent", "_token", "account", "begun", "bytes", "children", "is_open")

    def __init__(self, account: Holdings, parent: "Hold | None", kind: Limited | None) -> None:
        if kind is not None and account.counts[kind] >= account.limits[kind]:
            raise account.exhausted(f"{account.limits[kind]:,} {kind.value}")
        self.begun = 0  # children so far
        self.account = account
        self._parent = parent
        self._kind = kind
        self.bytes = 0
        self.children: set[Hold] = set()
        self._token: Token[Hold] | None = None
        self.is_open: bool = parent is None or parent.is_open  # a task may outlive its hold until it is cancelled
        if self.is_open:
            account.counts[kind] += 1
            if parent is not None:
                parent.children.add(self)
                parent.begun += 1

    def child(self, kind: Limited | None = None, size: int = 0) -> "Hold":
        """A hold within this hold, with `size` bytes; without a kind only its bytes count.  Raises Exhausted."""
        child = Hold(self.account, self, kind)
        try:
            child.add(size)
        except Exhausted:
            child.close()
            raise
        return child

    def add(self, size: int) -> None:
        """Count more bytes.  Raises Exhausted."""
        if self.is_open and size:
            account = self.account
            grown = self.bytes + size
            account.bytes += size
            if grown > OWN_BYTES and account.exceeds(BYTES_MAX, besides=grown):
                account.bytes -= size
                raise account.exhausted(f"{BYTES_MAX >> 20} MiB of requests and unread answers")
            self.bytes = grown
            if grown > _LARGE_BYTES:
                account.large.add(self)

    def remove(self, size: int) -> None:
        """Bytes that were added are out of memory."""
        if self.is_open and size:
            self.bytes -= size
            self.account.free(size)
            if self.bytes <= _LARGE_BYTES:
                self.account.large.discard(self)

    def close(self) -> None:
        """Give everything back, also the children's.  Idempotent."""
        if self.is_open:
            while self.children:
                self.children.pop().close()
            self.remove(self.bytes)
            self.is_open = False
            self.account.counts[self._kind] -= 1
            if self._parent is not None:
                self._parent.children.discard(self)

    def __enter__(self) -> Self:
        self._token = current.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        if self._token is not None:
            current.reset(self._token)
        self.close()


def _nobody() -> Hold:
    """A closed hold, which counts nothing and always has room."""
    hold = Holdings("the gateway", dict.fromkeys(Limited, 1)).hold(Limited.CONNECTION)
    hold.close()
    return hold


# The hold that the running code works for.  A task inherits it, so handlers need not pass it on.
current: Final[ContextVar[Hold]] = ContextVar("hold", default=_nobody())  # noqa: B039 (a closed hold never changes)
