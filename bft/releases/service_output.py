"""Receiving what a service logs, warns about or prints, whatever handlers and levels it has configured.

A call must have the same outcome at every log level, and in a replay.  Formatting a line can run the service's own
code, such as a `__str__`, which takes steps and may read a table.  Every line of a confined call is therefore formatted
exactly once, even if nobody wants it, and no handler, formatter or filter of the service ever runs.

An unconfined call must also have the outcome that it has on bft 0.5.  There, `logging`'s own levels decide which lines
are formatted, and wrong keywords fail the call.
"""

import io
import logging
import sys
import traceback
import warnings
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, redirect_stderr, redirect_stdout
from functools import partial
from typing import Any, Final, NamedTuple, NoReturn

import structlog
from structlog.typing import EventDict

from bft.protocol.contract.call_stack import CURRENT, uncounted
from bft.protocol.contract.confined_call import CALL, SCALARS
from bft.releases.child import discard_output

_UNFINISHED_BYTES_MAX: Final = 8 << 10
_NUMBER_MAX: Final = 1 << 63  # JSON has no NaN, and writing a huge integer fails
_is_enabled_by_logging: Final = logging.Logger.isEnabledFor


class Line(NamedTuple):
    """A line of the service or of a library.  It contains none of the service's objects."""

    logger: str  # for `print`, "stdout" or "stderr"
    level: int
    text: str
    fields: Mapping[str, object] = {}  # only JSON's scalars
    exception: str = ""  # a traceback


class Receiver:
    """Takes the lines.  This base class wants none."""

    def wants(self, logger: str, level: int) -> bool:
        """Return whether a line would be written now."""
        return False

    def write(self, line: Line) -> None:
        """Write a line that is wanted."""


@contextmanager
def receiving(receiver: Receiver) -> Iterator[None]:
    """Pass this process's `logging`, new structlog loggers, warnings and standard streams to the receiver."""
    get_logger = partial(_structured_logger, receiver)
    # The depth that a line needs depends on the level, so it must not count towards the service's recursion limit.
    replacements: list[tuple[object, str, object]] = [
        (logging.root, "handlers", [logging.NullHandler()]),  # so that `basicConfig` does nothing, as on 0.5
        (logging.Logger, "isEnabledFor", lambda logger, level: _is_formatted(receiver, logger, level)),
        (logging.Logger, "_log", uncounted(partial(_log, receiver))),
        (warnings, "showwarning", uncounted(partial(_show_warning, receiver))),
        (structlog, "get_logger", get_logger),
        (structlog, "getLogger", get_logger),
        (structlog.stdlib, "get_logger", get_logger),
    ]
    with ExitStack() as undo:
        undo.enter_context(warnings.catch_warnings())
        warnings.simplefilter("always", append=True)  # by default, only the first call of each process would warn
        for owner, name, replacement in replacements:
            undo.callback(setattr, owner, name, getattr(owner, name))
            setattr(owner, name, replacement)
        undo.enter_context(redirect_stdout(_Stream(receiver, "stdout", logging.INFO).as_text()))
        undo.enter_context(redirect_stderr(_Stream(receiver, "stderr", logging.WARNING).as_text()))
        yield


def unheard() -> AbstractContextManager[None]:
    """In a child process, let a service run as it does on a replica, but show none of its output."""
    discard_output()
    return receiving(Receiver())


def _is_unconfined_call() -> bool:
    return CURRENT.get() is not None and not CALL.lasting


def _is_formatted(receiver: Receiver, logger: logging.Logger, level: int) -> bool:
    if _is_unconfined_call():
        return _is_enabled_by_logging(logger, level)
    return bool(CALL.lasting) or receiver.wants(logger.name, level)


def _offer(receiver: Receiver, line: Line) -> None:
    if receiver.wants(line.logger, line.level):
        receiver.write(line)


# --- logging and warnings


def _log(
    receiver: Receiver,
    logger: logging.Logger,
    level: int,
    message: object,
    arguments: Any,
    *,
    exc_info: Any = None,
    extra: Mapping[Any, object] | None = None,
    **others: object,
) -> None:
    if _is_unconfined_call():
        if unknown := others.keys() - {"stack_info", "stacklevel"}:
            raise TypeError(f"a logger got an unexpected keyword argument {min(unknown)!r}")
        logger.makeRecord(logger.name, level, "", 0, message, (), None, extra=extra)  # raises for a reserved key
    _offer(receiver, _line_of(logger.name, level, message, arguments, exc_info=exc_info, extra=extra))


def _line_of(
    logger: str, level: int, message: object, arguments: Any, *, exc_info: Any, extra: Mapping[Any, object] | None
) -> Line:
    if len(arguments) == 1 and isinstance(arguments[0], Mapping) and arguments[0]:  # as in "%(item)s"
        arguments = arguments[0]
    try:
        text = str(message) % arguments if arguments else str(message)
        fields = {str(key): _field(value) for key, value in (extra or {}).items()}
        return Line(logger, level, text, fields, _traceback_of(exc_info))
    except MemoryError:  # other replicas may have got further
        raise
    except Exception as error:  # noqa: BLE001 (in `logging`, a wrong line never fails its caller)
        return Line(logger, level, "a line could not be formatted", exception=_traceback_of(error))


def _field(value: Any) -> object:
    is_number = type(value) in (bool, int, float) and abs(value) < _NUMBER_MAX
    return value if is_number or value is None else str(value)


def _traceback_of(exc_info: Any) -> str:
    """Format the exception that the argument `exc_info` of a logger refers to, if any."""
    error = exc_info[1] if isinstance(exc_info, tuple) else exc_info
    if exc_info is not None and not isinstance(error, BaseException):
        error = sys.exception() if error else None
    return "" if error is None else "".join(traceback.format_exception(error)).rstrip()


def _show_warning(receiver: Receiver, message: object, category: type[Warning], *_: object, **__: object) -> None:
    _offer(receiver, Line("py.warnings", logging.WARNING, f"{category.__name__}: {message}"))


# --- structlog


def _structured_logger(receiver: Receiver, /, *names: object, **values: Any) -> Any:
    """Return a structlog logger that hands its lines to the receiver, instead of to the configured processors."""
    logger = logging.getLogger(str(names[0]) if names else "structlog")
    return structlog.wrap_logger(logger, [partial(_log_event, receiver)], **values)


@uncounted
def _log_event(receiver: Receiver, logger: logging.Logger, method: str, event: EventDict) -> NoReturn:
    level = structlog.processors.NAME_TO_LEVEL.get(method, logging.CRITICAL)
    message = event.pop("event", "")
    arguments = event.pop("positional_args", ())
    exc_info = event.pop("exc_info", None)
    # An earlier call may have bound these, so formatting them must not run the service's code.
    bound = {key: value for key, value in structlog.contextvars.get_contextvars().items() if type(value) in SCALARS}
    _offer(receiver, _line_of(logger.name, level, message, arguments, exc_info=exc_info, extra={**bound, **event}))
    raise structlog.DropEvent


# --- print


class _Stream(io.RawIOBase):
    """Turns everything up to a final line break, such as the text of one `print`, into a `Line`."""

    def __init__(self, receiver: Receiver, name: str, level: int) -> None:
        super().__init__()
        self.name: Final = name
        self._receiver: Final = receiver
        self._level: Final = level
        self._unfinished = b""

    def as_text(self) -> io.TextIOWrapper:
        raw: Any = self
        return io.TextIOWrapper(raw, "utf-8", "backslashreplace", write_through=True)

    def fileno(self) -> int:
        return 2

    def writable(self) -> bool:
        return True

    @uncounted
    def write(self, data: Any, /) -> int:
        if self._receiver.wants(self.name, self._level):
            self._unfinished += bytes(data)
            if self._unfinished.endswith(b"\n") or len(self._unfinished) > _UNFINISHED_BYTES_MAX:
                text = self._unfinished.decode(errors="backslashreplace").removesuffix("\n")
                self._unfinished = b""
                self._receiver.write(Line(self.name, self._level, text))
        return len(data)
