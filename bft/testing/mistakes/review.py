"""`Review`, which judges how one operation, query or timer uses bft's methods.

The service always gets the values and the exceptions that it would get on a replica.  Findings are reported when its
call has ended: as an error if the code cannot be right, and as a warning if it may be.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any, Final, NamedTuple, get_args

from bft.errors import ApplicationError
from bft.protocol.contract.call_stack import never_counted
from bft.protocol.contract.state_machine import Context, ReadContext
from bft.service import Index, Page, Table, Timer, TimeZones, Topic
from bft.testing.mistakes.arguments import bind, fits, shown, type_name, usage_of
from bft.testing.mistakes.index_types import IndexTypes, parts_of
from bft.testing.mistakes.lines import Line, is_authors
from bft.testing.mistakes.python_errors import explanation_of
from bft.testing.mistakes.unsaved_rows import UnsavedRows

_DELAY_ADVICE: Final = "pass a datetime, such as ctx.now + timedelta(seconds=60)"
_PLAUSIBLE_SECONDS: Final = range(5, 366 * 86_400)
_MILLISECOND_NS: Final = 10**6
_USELESS_ALONE: Final = {
    "ApplicationError": "put `raise` before it",
    "ctx.atomic": "write `with ctx.atomic():`",
    "Grants.holds": "use ctx.require(role) to refuse the call",
    "Grants.may": "use `permit` to refuse the call",
}


class Use(NamedTuple):
    """A call from the author's code to a method of bft."""

    name: str  # such as `rows.put`
    owner: Any
    method: Callable[..., Any]
    line: Line


class Review:
    """The findings about one call of a service."""

    def __init__(self, service: type, index_types: IndexTypes) -> None:
        self._service: Final = service
        self.index_types: Final = index_types
        self.rows: Final = UnsavedRows()
        self.doubts: Final[dict[str, Line]] = {}
        self._mistakes: Final[list[TypeError]] = []
        self._failure: tuple[BaseException, Use, str] | None = None  # of the latest use that raised

    # --- during the call

    def run(self, use: Use, function: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        """Call `function`, which carries out the use, and note what is wrong with it."""
        given: dict[str, Any] = {}
        misfit = ""
        try:
            given = _arguments_of(use, arguments, named)
        except TypeError as error:
            misfit = str(error)
            self.doubts[misfit] = use.line
        with self._noting_failure(use, misfit):
            result = function(*arguments, **named)
        if not misfit:
            self._judge(use, given, result)
        elif isinstance(use.owner, ApplicationError):
            self._failure = use.owner, use, misfit
        if isinstance(use.owner, Table | Index) and use.method.__name__ == "items":
            return Rows(self, use, self._each_row(use, given, misfit, result))
        return result

    @contextmanager
    def _noting_failure(self, use: Use, misfit: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            self.doubts.pop(misfit, None)  # the service may be relying on the exception
            self._failure = error, use, misfit
            raise

    def _each_row(self, use: Use, given: dict[str, Any], misfit: str, rows: Iterator[Any]) -> Iterator[Any]:
        with self._noting_failure(use, misfit):
            for key, row in rows:
                self._on_read(use, given, key, row)
                yield key, row

    def _on_read(self, use: Use, given: dict[str, Any], key: object, row: object) -> None:
        if isinstance(given.get("ctx"), Context):
            table = use.owner.table if isinstance(use.owner, Index) else use.owner
            self.rows.on_read(table.name, key, row, use.line)

    def _judge(self, use: Use, given: dict[str, Any], result: Any) -> None:
        if use.name in _USELESS_ALONE and use.line.discards_result():
            self.doubts[f"{use.name}(...) alone has no effect: {_USELESS_ALONE[use.name]}"] = use.line
        if isinstance(result, Page):
            for item in result.items:
                self._on_read(use, given, item.key, item.row)
        match use.owner, use.method.__name__:
            case Table(), "get" | "require":
                self._on_read(use, given, given["key"], result)
            case Table(), "put" | "delete":
                self.rows.on_write(use.owner.name, given["key"], given.get("row"), use.line)
            case Index(), "get" if result is not None:
                self._on_read(use, given, *result)
            case Index(), _:
                self._judge_search(use, given)
            case Timer(), _ if isinstance(given["at"], int):
                self._judge_time(use, given["ctx"], given["at"])
            case ApplicationError(), _ if " " in given["code"] and _looks_like_code(given.get("message", "")):
                self.doubts["ApplicationError takes the `code` first and the `message` second: swap them"] = use.line

    def _judge_search(self, use: Use, given: dict[str, Any]) -> None:
        is_whole = given.get("value") is not None
        parts = parts_of(given["value"]) if is_whole else given.get("leading", ())
        with suppress(TypeError, ApplicationError):  # `items` raises these itself, at its first step
            if text := self.index_types.mismatch(use.owner, parts, is_whole=is_whole):
                self._mistakes.append(use.line.error(text))

    def _judge_time(self, use: Use, ctx: ReadContext, at: int) -> None:
        delay_ns = at - ctx.time_ns
        names = set(use.line.frame.f_code.co_names)
        if 1 < at < ctx.time_ns // 10:  # 0 and 1 are usual ways to say "as soon as possible"
            text = f"{use.name} would fire at once, because {at} means nanoseconds since 1970: {_DELAY_ADVICE}"
            self._mistakes.append(use.line.error(text))
        elif delay_ns in _PLAUSIBLE_SECONDS and delay_ns % _MILLISECOND_NS:
            self.doubts[f"{use.name} fires after only {delay_ns} nanoseconds: {_DELAY_ADVICE}"] = use.line
        elif at >= ctx.now_ns and names & {"now_ns", "timestamp"} and "time_ns" not in names:
            self.doubts[f"{use.name} compares an int with `ctx.time_ns`, not the date: {_DELAY_ADVICE}"] = use.line

    # --- after the call

    def on_success(self, result: object) -> None:
        """Raise the first mistake, or issue the warnings."""
        for line, text in self.rows.doubts(result if isinstance(result, bytes) else b""):
            self.doubts[text] = line
        self._report()

    def on_failure(self, error: BaseException) -> None:
        """Reword the exception that ended the call, or raise the mistake that led to it."""
        line = _origin_of(error)
        if self._failure is not None and self._failure[0] is error:
            _reword(*self._failure)
        elif line is not None and not isinstance(error, ApplicationError):
            if text := explanation_of(error, line, self._service):
                error.args = (line.located(text),)
            elif line.raises():
                error.add_note("a client sees only `internal`: to refuse a call, raise ApplicationError(code, message)")
        self._report()

    def _report(self) -> None:
        if self._mistakes:
            raise self._mistakes[0]
        for text, line in self.doubts.items():
            line.warn(text)


class Rows:
    """The result of `items`."""

    def __init__(self, review: Review, use: Use, rows: Iterator[Any]) -> None:
        self._review = review
        self._use = use
        self._rows = rows

    def __iter__(self) -> "Rows":
        return self

    @never_counted
    def __next__(self) -> Any:
        return next(self._rows)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._rows, name)

    def __bool__(self) -> bool:
        self._review.doubts[f"{self._use.name}(...) is true even without rows: use `count`"] = self._use.line
        return True


def _arguments_of(use: Use, arguments: tuple[Any, ...], named: dict[str, Any]) -> dict[str, Any]:
    """Return the arguments by name.  Raises TypeError if they do not fit the method or the author's declaration."""
    owner = use.owner
    if isinstance(owner, Table | Index | Topic | Timer) and not hasattr(owner, "name"):
        raise TypeError(
            f"{use.name}: this {type(owner).__name__} is not part of the service: declare it in the body of the "
            "service's class, not in a method or in the module"
        )
    if isinstance(owner, Timer) and len(arguments) > 1 and isinstance(arguments[1], timedelta | float):
        raise TypeError(f"{use.name}: `at` must be a point in time, got {shown(arguments[1])}: {_DELAY_ADVICE}")
    types = dict.fromkeys(("key", "after"), owner._declared_key) if isinstance(owner, Table) else {}
    given = bind(use.name, use.method, arguments, named, types)
    leading = given.get("leading", ())
    if any(isinstance(part, tuple) for part in leading):
        raise TypeError(f"{use.name} takes the parts of a tuple as separate arguments: call {use.name}(ctx, *parts)")
    if leading and isinstance(owner, Table):
        parts = get_args(owner._declared_key) if owner._is_tuple else ()
        if len(leading) >= len(parts) or not all(map(fits, leading, parts)):
            raise TypeError(
                f"{use.name}: `leading` must be the first parts of a tuple key, but the key is "
                f"{type_name(owner._declared_key)}, got {', '.join(map(shown, leading))}: use `get` for a whole key, "
                "and an index to search by a field"
            )
    return given


def _reword(error: BaseException, use: Use, misfit: str) -> None:
    if isinstance(error, ApplicationError):
        if misfit:
            raise use.line.error(misfit) from None
    elif misfit:
        error.args = (use.line.located(misfit),)
    elif isinstance(use.owner, TimeZones):
        error.add_note("the release has no such time zone: add it with `bft release --time-zone`")
    else:
        error.add_note(use.line.located(f"at the call of {usage_of(use.name, use.method)}"))
        if use.name.endswith(".emit") and "unpack" in str(error):
            error.add_note("`event_retention` must return an EventRetention, as in EventRetention(seconds=3600)")
        if isinstance(use.owner, Table) and use.owner._steps:
            names = ", ".join(
                [each.name for each in use.owner._indexes] + [each.name for each in use.owner._migrations]
            )
            error.add_note(f"the table also runs the functions of {names}")


def _looks_like_code(text: str) -> bool:
    return text.isidentifier() and text.islower()


def _origin_of(error: BaseException) -> Line | None:
    """Return the last of the author's lines in an exception's traceback."""
    line = None
    step = error.__traceback__
    while step is not None:
        if is_authors(step.tb_frame):
            line = Line(step.tb_frame, step.tb_lasti, step.tb_lineno)
        step = step.tb_next
    return line
