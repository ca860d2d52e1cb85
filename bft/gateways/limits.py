"""Limits on the resources that a client of a gateway may use: connections, calls, watches and memory.

A *client* is the holder of one admitted certificate.  Without TLS, all programs together count as one client.  Every
resource that a client has open is represented by a `Hold`.  Holds form a tree: a connection contains its calls, and a
call contains its watches.  Closing a hold also closes its children.

A client's lease renewals have a separate account with the same kinds of limit, so other calls cannot crowd them out.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Mapping
from contextvars import ContextVar, Token
from enum import StrEnum
from functools import cached_property
from typing import Final, Self

IDLE_S: Final = 120.0  # an idle connection or an unread response is closed after one to two times this interval
# The limit on a client's requests and responses.  Its largest hold is exempt, so that it can read a whole store.
BYTES_MAX: Final = 512 << 20
RENEWAL_BYTES_MAX: Final = 32 << 20
OWN_BYTES: Final = 8192  # always granted to a hold, so that unlocks proceed while large responses wait
_ROOM_SHARE: Final = 3  # streams continue to send while the client holds less than `BYTES_MAX` divided by this
_LARGE_BYTES: Final = 4 << 20  # a smaller hold is never considered the largest
_log: Final = logging.getLogger(__name__)


class Limited(StrEnum):
    """The kinds of resource that are limited.  Each value is the name used in error messages."""

    CONNECTION = "connections"
    CALL = "calls in progress"
    STREAM = "streams and waiting calls"
    HTTP1_CALL = "calls in progress over HTTP/1.1"
    LOCK = "requests for locks"
    WATCH = "watches"
    SUBSCRIPTION = "subscriptions"
    RECEIPT = "requests for past receipts"


type Limits = Mapping[Limited, int]


class Exhausted(Exception):
    """The client has reached one of its limits."""


class Holdings:
    """The resources that one client is using."""

    holder = "client"  # for error messages

    def __init__(self, name: str, limits: Limits) -> None:
        self.name: Final = name  # for the log
        self.limits: Final = limits
        self.counts: Final[defaultdict[Limited | None, int]] = defaultdict(int)
        self.bytes = 0
        self.large: Final[set[Hold]] = set()
        self._waiting: Final = asyncio.Lock()  # held by the first task that waits for room
        self._freed: Final = asyncio.Event()

    @property
    def bytes_max(self) -> int:
        return BYTES_MAX

    @cached_property
    def renewals(self) -> Holdings:
        """The account for the client's lease renewals."""
        return _Renewals(f"the lease renewals of {self.name}", self.limits)

    def exceeds(self, limit: int, *, besides: int = 0) -> bool:
        """Return whether the usage exceeds `limit`, ignoring the largest hold, which has at least `besides` bytes."""
        if self.bytes - besides <= limit:
            return False
        return self.bytes - max([besides, *[hold.bytes for hold in self.large]]) > limit

    @property
    def has_room(self) -> bool:
        """Whether a stream may produce its next response."""
        return not self.exceeds(self.bytes_max // _ROOM_SHARE)

    async def wait_for_room(self) -> None:
        """Wait until `has_room` is true.

        Waiting tasks resume one at a time, so each sees the bytes that its predecessor added right after resuming.
        """
        if not self.has_room or self._waiting.locked():
            async with self._waiting:
                while not self.has_room:
                    self._freed.clear()
                    await self._freed.wait()

    def free(self, size: int) -> None:
        self.bytes -= size
        self._freed.set()

    def hold(self, kind: Limited) -> Hold:
        """Open a top-level hold.  Raises Exhausted if the client has reached its limit."""
        return Hold(self, None, kind)

    def exhausted(self, held: str) -> Exhausted:
        """Log a refusal, and return the error for the client."""
        _log.warning("refused %s, which is at its limit of %s: close some, or start another gateway", self.name, held)
        return Exhausted(f"the gateway limits each {self.holder} to {held}")


class _Renewals(Holdings):
    """The resources that one client's lease renewals are using."""

    holder = "client's lease renewals"

    @property
    def bytes_max(self) -> int:
        return RENEWAL_BYTES_MAX


class Hold:
    """A resource that a client has open, and the memory that it uses.

    When used as a context manager, it is the `current` hold inside the block and is closed at the end.
    """

    __slots__ = ("_kind", "_parent", "_token", "account", "begun", "bytes", "children", "is_open")

    def __init__(self, account: Holdings, parent: Hold | None, kind: Limited | None) -> None:
        if kind is not None and account.counts[kind] >= account.limits[kind]:
            raise account.exhausted(f"{account.limits[kind]:,} {kind.value}")
        self.begun = 0  # the number of children created so far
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

    def detached(self, kind: Limited) -> Hold:
        """Open a hold for work that may continue after this one is closed.  Raises Exhausted."""
        return self.account.hold(kind) if self.is_open else self.child(kind)

    def child(self, kind: Limited | None = None, size: int = 0, *, is_renewal: bool = False) -> Hold:
        """Open a child hold with `size` bytes.  If `kind` is None, only its bytes are counted.  Raises Exhausted.

        If `is_renewal` is true, the child and its own children are charged to the account for lease renewals.
        """
        child = Hold(self.account.renewals if is_renewal else self.account, self, kind)
        try:
            child.add(size)
        except Exhausted:
            child.close()
            raise
        return child

    def add(self, size: int) -> None:
        """Add `size` bytes to this hold.  Raises Exhausted if that would exceed the client's limit."""
        if self.is_open and size:
            account = self.account
            grown = self.bytes + size
            account.bytes += size
            if grown > OWN_BYTES and account.exceeds(account.bytes_max, besides=grown):
                account.bytes -= size
                raise account.exhausted(f"{account.bytes_max >> 20} MiB of requests and unread responses")
            self.bytes = grown
            if grown > _LARGE_BYTES:
                account.large.add(self)

    def remove(self, size: int) -> None:
        """Release `size` bytes that were added earlier and are no longer in memory."""
        if self.is_open and size:
            self.bytes -= size
            self.account.free(size)
            if self.bytes <= _LARGE_BYTES:
                self.account.large.discard(self)

    def close(self) -> None:
        """Release this hold and all of its children.  Closing it again has no effect."""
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
    """Return a closed hold, which counts nothing and always has room."""
    hold = Holdings("the gateway", dict.fromkeys(Limited, 1)).hold(Limited.CONNECTION)
    hold.close()
    return hold


# The hold that the running code is charged to.  Tasks inherit it, so handlers do not need to pass it around.
current: Final[ContextVar[Hold]] = ContextVar("hold", default=_nobody())  # noqa: B039 (a closed hold never changes)
