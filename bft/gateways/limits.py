"""What a client of a gateway may hold: connections, calls, watches and memory.

A *client* is the holder of one admitted certificate; without TLS, all programs together.  Each thing that a client has
open is a `Hold`: a connection holds its calls, and a call its watches.  A hold ends with its parent at the latest.
"""

import logging
from collections import Counter
from collections.abc import Mapping
from contextvars import ContextVar, Token
from enum import Enum
from typing import Final, Self

IDLE_S: Final = 120.0  # after once to twice this time, a connection without calls and an unread answer are ended
BYTES_MAX: Final = 512 << 20  # of requests and answers, besides those of the hold that asks for more
OWN_BYTES: Final = 4096  # that a hold always gets, so that renewals and unlocks pass while large answers wait
_log: Final = logging.getLogger(__name__)


class Kind(Enum):
    """The things that are counted, as an error names them."""

    CONNECTION = "connections"
    CALL = "calls in progress"
    STREAM = "streams and waiting calls"
    WATCH = "watches"


Limits = Mapping[Kind, int]


class Exhausted(Exception):
    """The client holds as much as it may."""


class Account:
    """All that one client holds."""

    def __init__(self, name: str, limits: Limits) -> None:
        self.name: Final = name  # for the log
        self.limits: Final = limits
        self.counts: Final[Counter[Kind | None]] = Counter()
        self.bytes = 0

    def hold(self, kind: Kind) -> "Hold":
        """Raises Exhausted."""
        return Hold(self, None, kind)

    def exhausted(self, held: str) -> Exhausted:
        """Log a refusal, and return the error for the client."""
        _log.warning("refused %s, which holds %s: close some, or start another gateway", self.name, held)
        return Exhausted(f"the gateway lets a client hold {held}")


class Hold:
    """One thing that a client has open, with the bytes in memory for it.  As a block, it is the `current` hold."""

    __slots__ = ("_account", "_bytes", "_kind", "_parent", "_token", "begun", "children", "is_open")

    def __init__(self, account: Account, parent: "Hold | None", kind: Kind | None) -> None:
        if kind is not None and account.counts[kind] >= account.limits[kind]:
            raise account.exhausted(f"{account.limits[kind]:,} {kind.value}")
        self.begun = 0  # children so far
        self._account = account
        self._parent = parent
        self._kind = kind
        self._bytes = 0
        self.children: set[Hold] = set()
        self._token: Token[Hold] | None = None
        self.is_open: bool = parent is None or parent.is_open  # a task may outlive its hold until it is cancelled
        if self.is_open:
            account.counts[kind] += 1
            if parent is not None:
                parent.children.add(self)
                parent.begun += 1

    def child(self, kind: Kind | None = None) -> "Hold":
        """A hold within this hold; without a kind only its bytes count.  Raises Exhausted."""
        return Hold(self._account, self, kind)

    def add(self, size: int) -> None:
        """Count more bytes.  Raises Exhausted if the client's other holds have too many.

        The hold's own bytes do not count against it, so that a client can read a whole store, as with etcd.
        """
        if self.is_open:
            account = self._account
            if self._bytes + size > OWN_BYTES and account.bytes - self._bytes > BYTES_MAX:
                raise account.exhausted(f"{BYTES_MAX >> 20} MiB of requests and unread answers")
            self._bytes += size
            account.bytes += size

    def remove(self, size: int) -> None:
        """Bytes that were added are out of memory."""
        if self.is_open:
            self._bytes -= size
            self._account.bytes -= size

    def close(self) -> None:
        """Give everything back, also the children's.  Idempotent."""
        if self.is_open:
            while self.children:
                self.children.pop().close()
            self.remove(self._bytes)
            self.is_open = False
            self._account.counts[self._kind] -= 1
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
    """A closed hold, which counts nothing."""
    hold = Account("the gateway", dict.fromkeys(Kind, 1)).hold(Kind.CONNECTION)
    hold.close()
    return hold


# The hold that the running code works for.  A task inherits it, so handlers need not pass it on.
current: Final[ContextVar[Hold]] = ContextVar("hold", default=_nobody())  # noqa: B039 (a closed hold never changes)
