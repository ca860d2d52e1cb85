"""Prints how deep a service may recurse under version 1 of execution, for each call of the framework at the bottom.

It executes without a cluster, through the few methods of `ReplicatedState` that both releases have.
"""

import json
import sys
from bisect import bisect_left
from collections.abc import Callable
from typing import Any

from bft.execution.replicated_state import ReplicatedState
from bft.governance.versions import Versions
from bft.service import Context, Grants, ReadContext, Service, Table, Topic, operation, query, timer

_WARM_UP = 100  # Python 3.11 counts a built-in function as a call until it has specialised the calling code
_NO_RIGHTS = Grants("ada", frozenset(), ())


class Walker(Service):
    rows = Table[str, str]()
    numbers = Table[int, int]()
    steps = Topic[int]()

    @timer
    def later(self, ctx: Context) -> None:
        pass

    @operation
    def write(self, ctx: Context, last: str, depth: int) -> None:
        _descend(ctx, last, depth)

    @query
    def read(self, ctx: ReadContext, last: str, depth: int) -> None:
        _descend(ctx, last, depth)


_SERVICE = Walker()
_READS: dict[str, Callable[[Any], object]] = {
    "nothing": lambda ctx: None,
    "charge": lambda ctx: ctx.store.charge(1),
    "charge too much": lambda ctx: ctx.store.charge(1 << 30),
    "get a key": lambda ctx: ctx.store.get(b"a"),
    "get a short row": lambda ctx: Walker.rows.get(ctx, "short"),
    "get a long row": lambda ctx: Walker.rows.get(ctx, "long"),
    "get no row": lambda ctx: Walker.rows.get(ctx, "missing"),
    "has": lambda ctx: Walker.rows.has(ctx, "short"),
    "items": lambda ctx: list(Walker.rows.items(ctx)),
    "count": Walker.rows.count,
    "a number that is too long": lambda ctx: Walker.numbers.get(ctx, 10**30),
    "a missing role": lambda ctx: ctx.require("auditor"),
    "a missing right": lambda ctx: _NO_RIGHTS.permit("read", b"a", b"a\0"),
    "a missing right to all keys": lambda ctx: _NO_RIGHTS.permit("read", b"", None),
}
_WRITES: dict[str, Callable[[Any], object]] = {
    "put a short row": lambda ctx: Walker.rows.put(ctx, "short", ""),
    "put a long row": lambda ctx: Walker.rows.put(ctx, "long", "x" * 300),
    "put a row that has no encoding": lambda ctx: Walker.rows.put(ctx, "bad", "\ud800"),
    "put a row with a long number": lambda ctx: Walker.numbers.put(ctx, 1, 10**300),
    "delete": lambda ctx: Walker.rows.delete(ctx, "missing"),
    "emit": lambda ctx: _SERVICE.steps.emit(ctx, "walk", 1),
    "schedule": lambda ctx: Walker.later.schedule(ctx, 1 << 62),
    "grants_of": lambda ctx: ctx.grants_of("ada"),
}
_LAST = _WRITES | _READS


def _descend(ctx: ReadContext, last: str, depth: int) -> None:
    if depth:
        _descend(ctx, last, depth - 1)
    else:
        _LAST[last](ctx)


def _first_too_deep(state: ReplicatedState, method: Any, last: str) -> int:
    def is_too_deep(depth: int) -> bool:
        call = method.encode(last, depth)
        return b"too_deep" in state.apply(call, client=bytes(32), client_name="ada", seq=1, time_ns=1)

    for _ in range(_WARM_UP):
        is_too_deep(3)
    return bisect_left(range(600), True, key=is_too_deep)


def main() -> None:
    state = ReplicatedState(_SERVICE)
    state.set_initial_versions(Versions(1, 1))
    depths = {f"operation: {last}": _first_too_deep(state, Walker.write, last) for last in _LAST}
    depths |= {f"query: {last}": _first_too_deep(state, Walker.read, last) for last in _READS}
    json.dump(depths, sys.stdout, indent=0)


if __name__ == "__main__":
    main()
