"""Logs the service's exceptions for the operator; clients and the replicated state learn nothing of the exceptions."""

from pathlib import PurePath
from traceback import format_exception_only, walk_tb

import structlog

_TEXT_MAX = 200
_FRAMES = 4

_log = structlog.get_logger()


class ServiceBugs:
    """Logs each place where the service fails once: otherwise a client could fill the disk with one bad operation."""

    def __init__(self) -> None:
        self._known: set[str] = set()  # bounded by the lines of the service

    def __call__(self, bug: BaseException) -> None:
        frames = [f"{PurePath(f.f_code.co_filename).name}:{line}" for f, line in walk_tb(bug.__traceback__)][-_FRAMES:]
        where = " > ".join(frames)
        if where not in self._known:
            self._known.add(where)
            _log.error("the service failed", error=format_exception_only(bug)[-1].strip()[:_TEXT_MAX], where=where)
