"""How deep a service may be when it forwards a call to its own `query`, for each type of argument and result.

bft's frames count towards the limit there, so the way in which it checks and encodes a type is part of execution.  See
`depths` for why this runs in a new process.
"""

import sys
from bisect import bisect_left
from collections.abc import Iterator
from typing import Any

from bft.service import Context, ReadContext, Service, Table, operation, query
from tests.golden.executions.depths import execute, in_new_process, state_of
from tests.golden.executions.typed import encoded
from tests.helpers.services.depot.samples import SAMPLES

_WARM_UP = 10
_DEPTHS = range(460, 502)


class _Forwarder(Service):
    plain = Table[int, int]()
    indexed = Table[int, int]()
    by_row = indexed.index(lambda row: row)

    @operation
    def forward(self, ctx: Context, call: str, depth: int) -> None:
        self._descend(ctx, call.encode(), depth)

    def _descend(self, ctx: Context, call: bytes, depth: int) -> None:
        if depth:
            self._descend(ctx, call, depth - 1)
        else:
            self.query(ctx, call)

    @query
    def misuse(self, ctx: ReadContext, table: str) -> str:
        try:
            getattr(self, table).put(ctx, 1, 1)
        except AttributeError as error:
            return str(error)
        return ""


def _service_for(declared: Any, value: object) -> Any:
    def take(self, ctx: ReadContext, given: declared) -> None:
        pass

    def give(self, ctx: ReadContext) -> declared:
        return value

    return type("Typed", (_Forwarder,), {"take": query(take), "give": query(give)})


def _first_refused(state: Any, call: bytes) -> int:
    def is_refused(depth: int) -> bool:
        return b"too_deep" in execute(state, encoded("forward", call=call.decode(), depth=depth))

    for _ in range(_WARM_UP):
        assert execute(state, encoded("forward", call=call.decode(), depth=0)) == b"\0null", call
    return _DEPTHS[bisect_left(_DEPTHS, True, key=is_refused)]


def _measured(version: int) -> Iterator[str]:
    for name, sample in SAMPLES.items():
        service = _service_for(sample.declared, sample.values[0])
        state = state_of(service(), version)
        argument = _first_refused(state, service.take.encode(sample.values[0]))
        yield f"{name}: argument {argument}, result {_first_refused(state, service.give.encode())}"
    for table in ("plain", "indexed"):
        result = execute(state_of(_Forwarder(), version), encoded("misuse", table=table))
        yield f"a query writes to the {table} table: {result[1:].decode()}"


def lines(version: int) -> Iterator[str]:
    return in_new_process("forwarding", version)


if __name__ == "__main__":
    sys.stdout.write("".join([f"{line}\n" for line in _measured(int(sys.argv[1]))]))
