"""Passes a caller's deadline on to the SDK, which does not send a call that cannot finish in time."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from bft.client import ClientSettings
from bft.errors import Timeout

DEFAULT_TIMEOUT_S: Final = ClientSettings().timeout_s
_deadline: Final[ContextVar[float | None]] = ContextVar("deadline", default=None)  # on the event loop's clock


@contextmanager
def caller_waits(timeout_s: float | None) -> Iterator[None]:
    """Set the deadline for the block, and for the tasks that it starts.  None means that the caller stated none."""
    token = _deadline.set(None if timeout_s is None else asyncio.get_running_loop().time() + timeout_s)
    try:
        yield
    finally:
        _deadline.reset(token)


def is_overdue() -> bool:
    """Return whether the caller's deadline has passed."""
    deadline = _deadline.get()
    return deadline is not None and deadline <= asyncio.get_running_loop().time()


def time_left(most_s: float = DEFAULT_TIMEOUT_S) -> float | None:
    """Return the seconds until the deadline, up to `most_s`, or None without one.  Raises Timeout if it has passed."""
    deadline = _deadline.get()
    if deadline is None:
        return None
    left_s = deadline - asyncio.get_running_loop().time()
    if left_s <= 0:
        raise Timeout("the caller's timeout expired in the gateway; the operation was not sent", ambiguous=False)
    return min(left_s, most_s)
