"""Hashes the state in memory again in the background, to find silently corrupted values."""

import asyncio
from collections.abc import Callable
from typing import Final

import structlog

from bft.state.scrub import Scrub

_SLICE_BYTES: Final = 256 << 10  # about a millisecond, between two rounds of the protocol
_SLICE_EVERY_S: Final = 0.05  # so at most about a fiftieth of one core, and 5 MB a second
_PASS_INTERVAL_S: Final = 60.0  # between passes
_log = structlog.get_logger()


class Scrubber:
    """Checks the whole state again and again, and calls `on_damage` for each damage found."""

    def __init__(self, begin: Callable[[], Scrub], on_damage: Callable[[], None]) -> None:
        self._begin = begin
        self._on_damage = on_damage
        self.passes = 0  # completed
        self.found = 0

    async def run(self) -> None:
        """Scrub until cancelled."""
        while True:
            await asyncio.sleep(_PASS_INTERVAL_S)
            scrub = self._begin()
            while not scrub.done:
                damage = scrub.advance(_SLICE_BYTES)
                if damage is not None:
                    self.found += 1
                    _log.error(
                        "the state in memory is damaged",
                        key=repr(damage.key),
                        expected=damage.expected.hex(),
                        found=damage.found.hex(),
                    )
                    self._on_damage()
                    break
                await asyncio.sleep(_SLICE_EVERY_S)
            else:
                self.passes += 1
