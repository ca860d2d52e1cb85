"""The sign of life above TCP: a proxy or a tunnel may keep a connection open and pass nothing on.

Each end of an open connection sends a HEARTBEAT at every tick, and gives the connection up after `SILENT_TICKS_MAX`
ticks without a byte.  Nobody answers a HEARTBEAT.  Time counts in ticks of the own event loop, so a process that was
busy or stopped itself blames nobody: the whole pause is a single tick.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from bft.codec import MessageType
from bft.errors import InvalidMessage

TICK_S: Final = 1.0
SILENT_TICKS_MAX: Final = 5
SILENT: Final = f"silent for {SILENT_TICKS_MAX * TICK_S:g} s: the other end, or a proxy on the way, hangs"
BURST_MAX: Final = 256  # HEARTBEATs gather while reading is paused
_ALLOWED_PER_TICK: Final = 2


class Heartbeats:
    """The ticks of one connection."""

    def __init__(
        self, send: Callable[[], None], give_up: Callable[[str], None], may_be_alive: Callable[[], bool]
    ) -> None:
        """`may_be_alive` is asked at every tick, and excuses a tick without data."""
        self._send = send
        self._give_up = give_up
        self._may_be_alive = may_be_alive
        self._timer: asyncio.TimerHandle | None = None
        self._silent_ticks = 0
        self._allowed = BURST_MAX
        self.has_heard = True  # since the last tick; the connection sets the flag

    def start(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._on_tick)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def removed_from(self, frames: list[tuple[int, bytes]]) -> list[tuple[int, bytes]]:
        """The other frames.  Raises InvalidMessage for a flood, because no fair share pays for HEARTBEATs."""
        heartbeat = MessageType.HEARTBEAT
        others = [frame for frame in frames if frame[0] != heartbeat]
        self._allowed -= len(frames) - len(others)
        if self._allowed < 0:
            raise InvalidMessage("too many HEARTBEATs")
        return others

    def _on_tick(self) -> None:
        self._silent_ticks = 0 if self._may_be_alive() or self.has_heard else self._silent_ticks + 1
        self.has_heard = False
        self._allowed = min(self._allowed + _ALLOWED_PER_TICK, BURST_MAX)
        if self._silent_ticks >= SILENT_TICKS_MAX:
            self._give_up(SILENT)
        else:
            self.start()
            self._send()
