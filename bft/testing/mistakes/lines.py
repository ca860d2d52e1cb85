"""`Line`, the place in the author's code at which a mistake was made."""

import warnings
from dis import Instruction, get_instructions, opmap
from functools import lru_cache
from types import CodeType, FrameType, TracebackType
from typing import NamedTuple, Self


def is_authors(frame: FrameType) -> bool:
    """Return whether a frame runs code from outside bft."""
    return not frame.f_globals.get("__name__", "").startswith(("bft.", "bft_crypto."))


@lru_cache(maxsize=256)
def _instructions_of(code: CodeType) -> list[Instruction]:
    return list(get_instructions(code))


class Line(NamedTuple):
    """A frame, and the position that it had."""

    frame: FrameType
    offset: int
    number: int

    @classmethod
    def of(cls, frame: FrameType) -> Self:
        return cls(frame, frame.f_lasti, frame.f_lineno)

    def names(self) -> list[str]:
        """Return the names that the line has evaluated so far, latest first."""
        earlier = [each for each in _instructions_of(self.frame.f_code) if each.offset <= self.offset]
        on_line: list[object] = []
        for each in earlier:
            if each.positions and each.positions.lineno == self.number:
                has_two_names = each.opname.count("_FAST") == 2  # since Python 3.13, such as STORE_FAST_LOAD_FAST
                on_line += each.argval if has_two_names else [each.argval]
        return [name for name in reversed(on_line) if isinstance(name, str)]

    def discards_result(self) -> bool:
        """Return whether the current call is a statement of its own."""
        later = (each.opname for each in _instructions_of(self.frame.f_code) if each.offset > self.offset)
        return next(later, "") == "POP_TOP"

    def raises(self) -> bool:
        """Return whether this is a `raise` or an `assert` statement."""
        return self.frame.f_code.co_code[self.offset] == opmap["RAISE_VARARGS"]

    def error(self, text: str) -> TypeError:
        """Return an error whose traceback ends at this line."""
        return TypeError(self.located(text)).with_traceback(TracebackType(None, *self))

    def warn(self, text: str) -> None:
        warnings.warn_explicit(self.located(text), UserWarning, self.frame.f_code.co_filename, self.number)

    def located(self, text: str) -> str:
        return f"in {self.frame.f_code.co_qualname}, {text}"
