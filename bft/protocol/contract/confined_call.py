"""FROZEN: the state of the call that a confined release is executing; see `bft.releases.confinement`.

Each verdict depends only on the release's own code and on the call, so it is the same on every replica.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, timedelta
from decimal import Decimal
from gc import get_referents
from itertools import chain, repeat
from sys import _getframe
from types import FrameType, NoneType, TracebackType
from typing import Any, Final, NoReturn

import msgspec.json

from bft.errors import ApplicationError
from bft.protocol.contract.state_machine import ReadContext
from bft.protocol.rules.limits import CALL_STEPS_MAX, OPERATION_WORK_MAX

GUARDS: Final = "__confined__"  # the global through which a confined module reaches its guards
SCALARS: Final = frozenset([int, str, bytes, bool, float, NoneType, Decimal, date, datetime, timedelta])
_NOTHING: Final[Mapping[int, str]] = {}
_encode: Final = msgspec.json.Encoder().encode


class NotDeterministic(AssertionError):
    """Raised where a service does something that could differ between replicas.  The message says what to do."""


class TooManySteps(NotDeterministic):
    """Raised by every step of a call that has used up its steps."""


def confined_frame() -> FrameType:
    """Return the innermost frame of confined code, or the outermost frame if there is none."""
    frame = _getframe(1)
    while GUARDS not in frame.f_globals and frame.f_back is not None:
        frame = frame.f_back
    return frame


def path_of(filename: str, package: str | None) -> str:
    """Return the path of a module's file from its top-level package on, as in "shop/orders.py"."""
    depth = package.count(".") + 2 if package else 1
    return "/".join(filename.split("/")[-depth:])


def place_of(frame: FrameType, line: int) -> str:
    """Return a line of a frame's file, as in "shop/orders.py:12"."""
    return f"{path_of(frame.f_code.co_filename, frame.f_globals.get('__package__'))}:{line}"


def refuse(text: str, kind: type[NotDeterministic] = NotDeterministic) -> NoReturn:
    """Fail the current call, even if the service catches the error."""
    frame = confined_frame()
    error = kind(f"{place_of(frame, frame.f_lineno)}: {text}")
    if CALL.lasting and CALL.refusal is None:
        CALL.refusal = error
    raise error


def _refuse_step() -> NoReturn:
    refuse(
        f"the call took more than {CALL_STEPS_MAX} steps; bound the argument that decides how long it loops, or leave "
        "the rest of the work to a timer",
        TooManySteps,
    )


_UNLIMITED: Final = repeat(True)
_EXHAUSTED: Final[Iterator[bool]] = iter(_refuse_step, None)


class _Call:
    """The guards and the tables use this.  Outside a call, it restricts nothing."""

    __slots__ = ("changes", "lasting", "refusal", "rows", "steps")

    def __init__(self) -> None:
        self.lasting: Mapping[int, str] = _NOTHING  # by `id`, the names of the objects that outlive the call
        self.steps: Iterator[bool] = _UNLIMITED
        self.refusal: NotDeterministic | None = None
        #: The rows that the call holds, each with its table, its key, and the JSON that was read, or None for a write.
        self.rows: list[tuple[Any, object, object, bytes | None]] = []
        #: By `id`, each object that was changed, with the length of `rows` and the instruction at that time.
        self.changes: dict[int, tuple[object, int, FrameType, int]] = {}

    def abandon_changes(self, rows_held: int) -> None:
        """Let a block that was refused leave its rows unsaved.  `rows_held` is the length of `rows` at its start."""
        while self.changes and next(reversed(self.changes.values()))[1] > rows_held:
            self.changes.popitem()

    def require_saved_rows(self) -> None:
        """Refuse a row that has changed, unless the call has since written that row or its key."""
        written: set[object] = set()
        unsaved = []
        number = max([count for _, count, _, _ in self.changes.values()])
        for index in reversed(range(len(self.rows))):
            table, key, row, json = self.rows[index]
            if index < number and id(row) not in written and (table, key) not in written:
                unsaved.append(index)
            if json is None:
                written.update([id(row), (table, key)])
        if unsaved and self._changes_in([self.rows[index][2] for index in unsaved]):
            for index in unsaved:
                self._require_unchanged(index)

    def _require_unchanged(self, index: int) -> None:
        table, _, row, json = self.rows[index]
        later = [(frame, instruction) for _, count, frame, instruction in self._changes_in([row]) if count > index]
        if later and not _is_read_from(row, json, table.rows.decode):
            frame, instruction = later[0]
            line = next(line for _, end, line in frame.f_code.co_lines() if instruction < end) or 0
            raise NotDeterministic(
                f"{place_of(frame, line)}: a row of {table.name} was changed but not saved; call "
                f"self.{table.name}.put(ctx, key, row) after the change, or change a copy"
            ).with_traceback(TracebackType(None, frame, instruction, line))

    def _changes_in(self, parts: list[object]) -> list[tuple[object, int, FrameType, int]]:
        """Return the changes to these objects, and to all that they contain."""
        seen: dict[int, None] = {}  # the outermost first
        while parts:
            seen.update(dict.fromkeys(map(id, parts)))
            inner = [each for each in get_referents(*parts) if type(each) not in SCALARS and not callable(each)]
            parts = [each for each in inner if id(each) not in seen and id(each) not in self.lasting]
        return [self.changes[key] for key in seen if key in self.changes]

    def forget_refusal(self, arguments: tuple[object, ...]) -> None:
        """End a refused call.  Using up the steps costs all work, because a request may have many more such calls."""
        refusal = self.refusal
        self.refusal = None
        if isinstance(refusal, TooManySteps) and arguments and isinstance(arguments[0], ReadContext):
            with suppress(ApplicationError):
                arguments[0].store.charge(OPERATION_WORK_MAX)


CALL: Final = _Call()


def json_of(row: object) -> bytes:
    """Return the JSON by which a row's changes are noticed, or nothing if it is not a valid row."""
    try:
        return _encode(row)
    except TypeError, ValueError, RecursionError:
        return b""


def _is_read_from(row: object, json: bytes | None, decode: Callable[[bytes], object]) -> bool:
    """Return whether a row's changes have had no effect."""
    with suppress(ValueError):
        return json is not None and json_of(row) in (json, json_of(decode(json)))
    return json_of(row) == json


class Confinement:
    """Makes the calls of one confined service.  A release's service has this object as its `__confinement__`.

    `resets` empty the service's caches before each call, because a hit would save steps on some replicas only.
    """

    def __init__(self, lasting: Mapping[int, tuple[str, object]], resets: Sequence[Callable[[], object]]) -> None:
        self._kept: Final = lasting  # so that no new object gets one of their ids
        self._lasting: Final = {key: name for key, (name, _) in lasting.items()}
        self._resets: Final = resets

    def run[T](self, function: Callable[..., T], *arguments: object) -> T:
        """Call the service's code.  Raises NotDeterministic if it breaks a rule."""
        call = CALL
        if self._resets:
            for reset in self._resets:
                reset()
        call.lasting = self._lasting
        call.steps = chain(repeat(True, CALL_STEPS_MAX), _EXHAUSTED)
        try:
            result = function(*arguments)
        except ApplicationError:
            if call.refusal is not None:
                raise call.refusal from None
            raise
        else:
            if call.refusal is not None:  # the service has caught it
                raise call.refusal
            if call.changes:
                call.require_saved_rows()
            return result
        finally:
            call.lasting = _NOTHING
            call.steps = _UNLIMITED
            if call.rows:
                call.rows.clear()
                call.changes.clear()
            if call.refusal is not None:
                call.forget_refusal(arguments)
