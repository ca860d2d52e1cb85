"""Reporting the progress of a state transfer in the status and the log."""

from typing import Final

import structlog
from msgspec.structs import asdict

from bft.common.config.status import TransferFigures
from bft.consensus.effects import CatchingUp

_LOG_INTERVAL_NS: Final = 1_000_000_000
_log = structlog.get_logger()


class TransferProgress:
    """The core's latest report on a state transfer.  Logs the first answer, one line per second, and the end."""

    def __init__(self) -> None:
        self._latest: CatchingUp | None = None
        self._logged_ns = 0  # monotonic

    def advanced(self, progress: CatchingUp, now_ns: int) -> None:
        """Record the progress after an answer from a peer, and log it if a line is due."""
        begins = self._latest is None or self._latest.since_ns != progress.since_ns
        ends = not progress.nodes_wanted
        self._latest = progress
        if begins or ends or now_ns - self._logged_ns >= _LOG_INTERVAL_NS:
            self._logged_ns = now_ns
            event = "state received" if ends else "catching up"
            _log.info(event, **asdict(_figures(progress, now_ns)))

    def document(self, now_ns: int) -> TransferFigures | None:
        """Return the figures of the current transfer for the status, or None before its first answer."""
        latest = self._latest
        return None if latest is None or not latest.nodes_wanted else _figures(latest, now_ns)


def _figures(progress: CatchingUp, now_ns: int) -> TransferFigures:
    seconds = (now_ns - progress.since_ns) / 1e9
    return TransferFigures(
        seq=progress.seq,
        nodes_received=progress.nodes_received,
        nodes_wanted=progress.nodes_wanted,
        bytes_received=progress.bytes_received,
        seconds=round(seconds, 3),
        bytes_per_s=round(progress.bytes_received / seconds) if seconds > 0 else 0,
    )
