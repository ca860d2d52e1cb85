"""Notices a row that an operation has changed without putting it back."""

from collections.abc import Iterator
from traceback import walk_stack
from typing import Final, NamedTuple

import msgspec.json

from bft.testing.mistakes.lines import Line, is_authors


class _Held(NamedTuple):
    row: object
    json: bytes
    line: Line
    writes_before: int
    was_put: bool


class UnsavedRows:
    """The rows that one operation or timer has read or written."""

    def __init__(self) -> None:
        self._held: Final[dict[tuple[str, object], list[_Held]]] = {}  # by table and key
        self._saved: Final[set[tuple[int, bytes]]] = set()  # each object that was put, under whichever key
        self._writes = 0

    def on_read(self, table: str, key: object, row: object, line: Line) -> None:
        self._held.setdefault((table, key), []).append(_Held(row, _json_of(row), line, self._writes, was_put=False))

    def on_write(self, table: str, key: object, row: object, line: Line) -> None:
        """Note a `put`, or a `delete` if the row is None."""
        json = _json_of(row)
        self._held[table, key] = [_Held(row, json, line, self._writes, was_put=True)]
        self._saved.add((id(row), json))
        self._writes += 1

    def on_rollback(self) -> None:
        self._held.clear()

    def doubts(self, result: bytes) -> Iterator[tuple[Line, str]]:
        """Yield a warning for each change that is lost now that the call has returned `result`."""
        for (table, _), copies in self._held.items():
            for held in copies:
                json = _json_of(held.row)
                if json == held.json or (id(held.row), json) in self._saved or self._is_deliberate(held, json, result):
                    continue
                advice = f"call self.{table}.put(ctx, key, row) after the change, or change a copy"
                yield held.line, f"a row of {table} was changed but not saved: {advice}"

    def _is_deliberate(self, held: _Held, json: bytes, result: bytes) -> bool:
        if held.was_put:  # and then adapted for the caller, for example to hide a field
            return json in result
        frames = [frame for frame, _ in walk_stack(held.line.frame) if is_authors(frame)]
        has_put = any("put" in frame.f_code.co_names for frame in frames)
        return has_put and held.writes_before == self._writes  # the method has decided not to write


def _json_of(row: object) -> bytes:
    try:
        return msgspec.json.encode(row)
    except (TypeError, ValueError, RecursionError):
        return b""
