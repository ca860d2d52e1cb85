"""How deep a service may recurse: before each call into the framework, and in each function that the framework calls.

A deeper call is refused with `too_deep`, so these numbers are results like any other.  They differ between versions of
Python, and may depend on whether Python has specialised the calling code.  They are therefore measured
in a new process, after a warm-up, and each Python has a recording of its own.
"""

import os
import subprocess
import sys
from bisect import bisect_left
from collections.abc import Callable, Iterator
from typing import Any

from bft.execution.replicated_state import ReplicatedState
from bft.governance.policy import Policy
from bft.governance.versions import Versions
from bft.protocol.contract.canonical import WITH_OFFSET
from bft.service import (
    Context,
    EventRetention,
    ReadContext,
    ReadStore,
    Record,
    Service,
    StateMachine,
    Table,
    Topic,
    operation,
    query,
    timer,
)
from tests.golden.executions.depot_history import POLICY
from tests.golden.executions.typed import encoded
from tests.golden.files import GOLDEN
from tests.helpers.services.depot import first, probes, second

_WARM_UP = 20
_DEPTHS = range(470, 502)
_CLIENT: dict[str, Any] = {"client": bytes(32), "client_name": "ada"}


def lines(version: int) -> Iterator[str]:
    return in_new_process("depths", version)


def in_new_process(module: str, version: int) -> Iterator[str]:
    root = GOLDEN.parents[1]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("COV")}  # adds frames
    environment["PYTHONPATH"] = os.pathsep.join(sys.path)
    command = [sys.executable, "-m", f"tests.golden.executions.{module}", str(version)]
    return iter(subprocess.check_output(command, cwd=root, env=environment, text=True).splitlines())


def state_of(service: StateMachine, version: int) -> ReplicatedState:
    state = ReplicatedState(service)
    state.set_initial_versions(Versions(version, 1))
    state.set_policy(Policy(POLICY))
    return state


def execute(state: ReplicatedState, call: bytes) -> bytes:
    """Execute a call without letting time pass, so that no timer or migration changes the state."""
    (result,), _ = state.apply_all([call], seq=1, time_ns=1, budget=1, **_CLIENT)
    return result


# --- the service calls the framework


def _first_refused(state: ReplicatedState, method: str, probe: str, **options: object) -> str:
    def is_refused(depth: int) -> bool:
        return b"too_deep" in execute(state, encoded(method, probe=probe, depth=depth, **options))

    for _ in range(_WARM_UP):
        is_refused(0)
    index = bisect_left(_DEPTHS, True, key=is_refused)
    assert 0 < index < len(_DEPTHS), f"{probe} is outside the range of the search"
    return f"{_DEPTHS[index]} {method} {probe}"


def _of_calls(version: int) -> Iterator[str]:
    state = state_of(first.Depot(), version)
    for probe in (*probes.WRITES, *probes.READS, *probes.OF_TYPES):
        yield _first_refused(state, "evaluate", probe, keep=False)
        execute(state, encoded("evaluate", probe=probe))
    for probe in probes.READS:
        if not probe.startswith(("self.by_", "ctx.grants", "PRICE")):  # only the store differs in a query
            yield _first_refused(state, "inspect", probe)

    state = state_of(second.Depot(), version)
    execute(state, encoded("stock", count=300))
    for service_version in (1, 2):
        state.in_force.use_versions(Versions(version, service_version))
        for probe in (*probes.OF_PARCELS, *probes.OF_SECOND_RELEASE):
            yield f"{_first_refused(state, 'evaluate', probe, keep=False)} in version {service_version}"


# --- the framework calls the service

_measured: list[str] = []


def _levels_left() -> int:
    try:
        return _levels_left() + 1
    except RecursionError:
        return 0


def _measure(place: str, result: Any = None) -> Any:
    levels = _levels_left()
    _measured.append(f"{place} {levels}")
    return result


class _Row(Record):
    text: str

    def __post_init__(self) -> None:
        _measure("__post_init__")


class _Typed(Service):
    version = 2
    rows = Table[int, _Row]()
    by_text = rows.index(lambda row: _measure("index", row.text))
    by_length = rows.index(lambda row: _measure("new index", len(row.text)), unique=True, since=2)
    conversion = rows.migration(lambda key, row, version: _measure("migration", row), since=2)
    events = Topic[_Row]()

    @operation
    def write(self, ctx: Context, key: int, row: _Row) -> _Row:
        _measure("operation")
        self.rows.put(ctx, key, row)
        self.events.emit(ctx, "", row)
        self.later.schedule(ctx, 0, row)
        return row

    @operation
    def outer(self, ctx: Context) -> None:
        self.inner(ctx)

    @operation
    def inner(self, ctx: Context) -> None:
        _measure("inner operation")
        self.rows.delete(ctx, 3)

    @query
    def read(self, ctx: ReadContext) -> None:
        _measure("query")
        self.rows.get(ctx, 1)
        self.rows.require(ctx, 1)
        next(self.rows.items(ctx))
        self.rows.page(ctx, limit=1)
        self.by_text.get(ctx, "a")
        next(self.by_text.items(ctx, "a"))
        self.by_text.page(ctx, "a")

    @timer
    def later(self, ctx: Context, row: _Row) -> None:
        _measure("timer")

    def event_retention(self, version: int) -> Any:
        return _measure("event_retention", EventRetention())


class _Untyped(StateMachine):
    def apply(self, ctx: Context, operation: bytes) -> Any:
        return _measure("apply", b"")

    def query(self, ctx: ReadContext, operation: bytes) -> Any:
        return _measure("query", b"")

    def due_ns(self, store: ReadStore) -> Any:
        return _measure("due_ns", 0)

    def on_due(self, ctx: Context) -> None:
        raise RuntimeError(_measure("on_due"))

    def postpone_due(self, ctx: Context) -> Any:
        return _measure("postpone_due", True)


def _of_callbacks(version: int) -> Iterator[str]:
    typed = state_of(_Typed(), version)
    untyped = state_of(_Untyped(), version)
    read = encoded("read")
    steps: dict[str, Callable[[], object]] = {
        "a write": lambda: execute(typed, encoded("write", key=1, row={"text": "a"})),
        "a write with an escape": lambda: execute(typed, encoded("write", key=2, row={"text": "b\n"})),
        "a third write": lambda: execute(typed, encoded("write", key=3, row={"text": "ccc"})),
        "an inner operation": lambda: execute(typed, encoded("outer")),
        "a query as a call": lambda: execute(typed, read),
        "an ordered query": lambda: typed.apply_all([read], seq=1, time_ns=1, budget=1, is_query=True, **_CLIENT),
        "a query with its offset": lambda: typed.reads.query(WITH_OFFSET + read + b"]", **_CLIENT),
        "timers": lambda: typed.pass_time(seq=2, time_ns=9),
        "an upgrade": lambda: typed.in_force.use_versions(Versions(version, 2)),
        "a query of an old row": lambda: typed.reads.query(read, **_CLIENT),
        "a write over an old row": lambda: execute(typed, encoded("write", key=1, row={"text": "a"})),
        "a migration": lambda: typed.pass_time(seq=4, time_ns=10),
        "an untyped batch": lambda: untyped.apply(b"", seq=1, time_ns=1, **_CLIENT),
        "an untyped query": lambda: untyped.reads.query(b"", **_CLIENT),
    }
    for subject, step in steps.items():
        _measured.clear()
        step()
        if _measured:
            yield f"levels left in {subject}: {', '.join(_measured)}"


def main(version: int) -> None:
    measured = list(_of_calls(version))
    for _ in range(_WARM_UP):
        list(_of_callbacks(version))
    measured += _of_callbacks(version)
    sys.stdout.write("".join([f"{line}\n" for line in measured]))


if __name__ == "__main__":
    main(int(sys.argv[1]))
