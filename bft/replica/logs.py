"""Structured logging, with human-readable lines on a terminal and JSON lines anywhere else, and the log's rotation."""

import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import structlog
from structlog.typing import EventDict, Processor

from bft.common.config.replica import LOG_FILE, OLDER_LOG_SUFFIX
from bft.common.escaping import plain
from bft.execution.activity import Activity
from bft.releases.service_output import Line, Receiver, receiving
from bft.storage import log

LOG_BYTES_MAX: Final = 16 << 20
_SIZE_CHECK_S: Final = 0.1
_OWN_LIBRARIES: Final = frozenset(["aiohttp", "asyncio", "bft"])  # the replica's users of `logging`
_LEVELS: Final = (logging.CRITICAL, logging.ERROR, logging.WARNING, logging.INFO, logging.DEBUG)

OWN: Final = log.OWN
COMMON_FIELDS: Final[dict[str, object]] = {}  # in every line


class _ServiceLines(Receiver):
    """Writes the lines of the service and of libraries.  Their field `logger` tells them from the replica's own."""

    def __init__(self) -> None:
        self.level = logging.INFO
        self.is_terminal = False
        self.activity: Callable[[], Activity | None] = lambda: None
        self._is_replaying = False

    @contextmanager
    def replaying(self) -> Iterator[None]:
        """Drop the lines of calls, because an earlier process has written them.  Those of an import are new."""
        self._is_replaying = True
        try:
            yield
        finally:
            self._is_replaying = False

    def wants(self, logger: str, level: int) -> bool:
        if level < self.level:
            return False
        if logger.partition(".")[0] in _OWN_LIBRARIES:
            return level >= logging.WARNING
        activity = self.activity()
        return activity is None or not (activity.is_dry_run or self._is_replaying)

    def write(self, line: Line) -> None:
        text = line.text
        exception = line.exception
        if self.is_terminal:  # both may contain a client's text, which is printed there without quotes
            text = repr(text)
            exception = "\n".join([f"  | {plain(each)}" for each in exception.splitlines()])
        activity = self.activity()
        details = {"during": activity and activity.describe(), "fields": line.fields, "exception": exception}
        level = next(each for each in _LEVELS if each <= line.level)
        OWN.log(level, text, logger=plain(line.logger), **{key: value for key, value in details.items() if value})


SERVICE: Final = _ServiceLines()


@contextmanager
def to_stderr(level: str) -> Iterator[None]:
    """Send every log line of this process at or above `level` (debug, info, warning, error) to standard error.

    Nothing that a service configures later has any effect on that.  Call this only once.
    """
    stream = sys.stderr
    shared: list[Processor] = [
        _add_common_fields,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    if stream.isatty():
        # The tracebacks of rich would show local variables, including keys.  `repr` escapes a peer's text.
        console = structlog.dev.ConsoleRenderer(exception_formatter=structlog.dev.plain_traceback, repr_native_str=True)
        final: list[Processor] = [console]
    else:
        final = [structlog.processors.format_exc_info, structlog.processors.JSONRenderer()]
    SERVICE.level = logging.getLevelNamesMapping()[level.upper()]
    SERVICE.is_terminal = stream.isatty()
    structlog.configure(
        processors=shared + final,
        wrapper_class=structlog.make_filtering_bound_logger(SERVICE.level),
        logger_factory=structlog.PrintLoggerFactory(stream),
        cache_logger_on_first_use=True,
    )
    OWN.bind()  # its first use, after which it keeps this configuration
    structlog.reset_defaults()  # the service's loggers must not depend on the level
    with receiving(SERVICE):
        yield


def _add_common_fields(_logger: object, _level: str, event: EventDict) -> EventDict:
    for key, value in COMMON_FIELDS.items():
        event.setdefault(key, value)
    return event


def start_rotating(directory: Path) -> None:
    """If standard error is the log file in the replica's `directory`, rotate that file whenever it is full.

    A thread watches the file's size, because C code and `faulthandler` write directly to the descriptors.
    """
    with suppress(OSError):
        if os.path.samestat(os.fstat(2), (directory / LOG_FILE).stat()):
            folder = os.open(directory, os.O_RDONLY)  # stays valid if the directory is moved
            threading.Thread(target=_keep_rotating, args=(folder,), name="rotation", daemon=True).start()


def _keep_rotating(folder: int) -> None:
    while True:
        with suppress(OSError):  # for example, the disk is full; the next turn tries again
            if os.fstat(2).st_size >= LOG_BYTES_MAX:
                _rotate(folder)
        time.sleep(_SIZE_CHECK_S)


def _rotate(folder: int) -> None:
    with suppress(FileNotFoundError):
        if os.path.samestat(os.fstat(2), os.stat(LOG_FILE, dir_fd=folder)):  # unless another process was faster
            os.replace(LOG_FILE, LOG_FILE + OLDER_LOG_SUFFIX, src_dir_fd=folder, dst_dir_fd=folder)
    fresh = os.open(LOG_FILE, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600, dir_fd=folder)
    os.dup2(fresh, 1)
    os.dup2(fresh, 2)
    os.close(fresh)
