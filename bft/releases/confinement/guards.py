"""The functions that the rewritten source calls.  Outside a call they refuse nothing, so that a module can import."""

import os
from collections.abc import Callable, Iterable, Iterator, MutableMapping, MutableSequence, MutableSet
from datetime import date
from functools import partial
from itertools import compress
from logging import Logger, LoggerAdapter
from pathlib import Path
from random import Random
from sys import _getframe, exception
from types import FrameType
from typing import Any, Final, NamedTuple

from bft.errors import ApplicationError
from bft.protocol.contract.confined_call import CALL, GUARDS, SCALARS, confined_frame, place_of, refuse
from bft.releases.confinement import names
from bft.releases.confinement.sets import FrozenSet, Set, in_order, ordered  # noqa: F401 (these are guards too)

FOLDERS: Final[list[Path]] = []  # those of the confined packages, whose files every replica has
#: Each hidden input that code has read outside a call, with the module and the line of the top-level statement that
#: caused it.  These are "" and 0 for a constructor.  The release check refuses the inputs that the service uses.
EARLY_INPUTS: Final[set[tuple[str, str, int]]] = set()
take: Final = next  # under a name that no module hides

# --- steps


def each[T](values: Iterable[T]) -> Iterator[T]:
    """Take a step for each turn of a loop."""
    return compress(in_order(values), CALL.steps)


# --- hidden inputs


def refuse_in_call(text: str) -> None:
    """Refuse whatever the code is about to do, unless no call is running."""
    if CALL.lasting:
        refuse(text)


def _hidden_input(text: str) -> None:
    refuse_in_call(text)
    reader = confined_frame()
    text = f"{place_of(reader, reader.f_lineno)}: {text}"
    frame: FrameType | None = reader
    while frame is not None and not (GUARDS in frame.f_globals and frame.f_code.co_name == "<module>"):
        frame = frame.f_back
    EARLY_INPUTS.add((text, "", 0) if frame is None else (text, frame.f_globals["__name__"], frame.f_lineno))


def _require_shipped(file: Any) -> None:
    path = Path("" if isinstance(file, int) else os.fsdecode(file))
    if not path.is_absolute() or not any(map(path.resolve().is_relative_to, FOLDERS)):
        _hidden_input(names.OTHER_FILE)


def open_shipped(file: Any, mode: str = "r", *arguments: Any, **named: Any) -> Any:
    """Stand in for `open`, which may only read the files of the release."""
    if set(mode) <= set("rtb"):
        _require_shipped(file)
    else:
        _hidden_input(f"writing a file {names.FILES}")
    return open(file, mode, *arguments, **named)  # noqa: PTH123 (this is the service's `open`)


def attribute(owner: Any, name: str) -> Any:
    """Return an attribute whose meaning depends on its owner: `now` is a clock only if that is a date."""
    value = getattr(owner, name)
    kind = owner if isinstance(owner, type) else type(owner)
    if issubclass(kind, date) and name in names.CLOCK_METHODS:
        _hidden_input(f"`{name}` {names.CLOCK}")
    elif isinstance(owner, Random):
        writable(owner, 2)
        if name == "seed":
            return lambda a=None, **named: value(seeded(a), **named)
        if name == "shuffle":
            return changing_first(value)
    elif name == "isEnabledFor" and issubclass(kind, Logger | LoggerAdapter) and CALL.lasting:
        return lambda _: True  # each replica has its own log level
    elif issubclass(kind, Path):
        if owner is kind or name not in names.READING_METHODS:
            _hidden_input(f"`{name}` {names.FILES}")
        elif name == "open":
            return partial(open_shipped, owner)
        else:
            _require_shipped(owner)
        if name in names.LISTING_METHODS:  # each file system has its own order
            return lambda *arguments, **named: iter(sorted(value(*arguments, **named)))
    return value


def seeded[T](seed: T) -> T:
    """Return the seed of a `Random`."""
    if seed is None:
        _hidden_input(f"a `Random` without a seed {names.RANDOM}")
    return seed


class _WithoutAddress(NamedTuple):
    text: str

    def __repr__(self) -> str:
        return self.text


def shown(value: object) -> object:
    """Return a value that is about to become text, or a substitute if that text would contain its address."""
    kind = type(value)
    if kind in SCALARS:
        return value
    is_default = kind.__repr__ is object.__repr__ and kind.__str__ is object.__str__
    is_default = is_default and kind.__format__ is object.__format__
    if is_default or kind.__name__ in ("generator", "function", "builtin_function_or_method", "method"):
        return _WithoutAddress(f"<{kind.__qualname__} object>")
    return ordered(value)


# --- changes


def writable[T](target: T, frames: int = 1) -> T:
    """Return an object that is about to be changed, unless it outlives the call.  It may be a part of a row."""
    key = id(target)
    if key in CALL.lasting:
        refuse(names.read_only(CALL.lasting[key]))
    if CALL.rows:
        frame = _getframe(frames)
        CALL.changes[key] = target, len(CALL.rows), frame, frame.f_lasti
    return target


def changeable[T](owner: T) -> T:
    """Do the same for the owner of a method such as `append`, which is only known to change a container or a hash."""
    target = owner.__self__ if type(owner) is super else owner  # type: ignore[attr-defined]
    if type(target) in (list, dict, Set) or is_container(target) or hasattr(type(target), "hexdigest"):
        writable(target, 2)
    return owner


def caught(rows_held: int) -> None:
    """Begin an `except` block.  The code that raised an ApplicationError may have given up its changes on purpose."""
    if isinstance(exception(), ApplicationError):
        CALL.abandon_changes(rows_held)


def is_container(value: object) -> bool:
    """Return whether methods such as `append` and `pop` change this value."""
    return issubclass(type(value), MutableMapping | MutableSequence | MutableSet)


def changing_first[T](function: Callable[..., T]) -> Callable[..., T]:
    """Guard a function such as `heappush`, which changes its first argument."""

    def guarded(*arguments: object, **named: object) -> T:
        if arguments and not isinstance(arguments[0], tuple | frozenset):  # `iadd` makes a new one
            writable(arguments[0], 2)
        return function(*arguments, **named)

    return guarded
