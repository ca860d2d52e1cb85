"""Checks that a service is deterministic, by running the same operations under conditions that must not matter.

The rules of a release cover its own code.  This check also reaches its libraries, and other versions of Python.
"""

import os
import re
import shutil
import site
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from hashlib import sha256
from itertools import groupby
from pathlib import Path
from traceback import format_exception
from typing import Any, NamedTuple

from bft.execution.event_log import is_event, readable_event
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.confined_call import NotDeterministic
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.messagepack import pack_strict, unpack
from bft.releases.child import in_child
from bft.releases.confinement.names import ZONES
from bft.releases.importer import LoadedService
from bft.releases.inspection import Inspection, inspect_release
from bft.releases.search_path import RELEASE_PATH
from bft.service import StateMachine
from bft.state.tree_keys import application_key
from bft.testing.harness import grant, set_version
from bft.testing.machine_zones import report_machine_zones, reported_zone
from bft.testing.releases import name_of, saved_release

_CLIENTS = ("client-0", "client-1", "client-2")
type _Senders = dict[str, list[str]]  # the roles of each client
_EPOCH_NS = 1_800_000_000 * 10**9
_BATCH = 4  # operations at one sequence number and agreed time
_WAITS = 30  # empty batches after the last operation; the delay doubles each time, and reaches 17 years
_SHOWN_BYTES = 80
_VIOLATION = re.compile(r"[\w/]+\.py:\d+: .*\Z")  # how the rules of a release word a refusal


class _Step(NamedTuple):
    action: bytes | int  # an operation, or an empty batch this many seconds after the last operation
    version: int | None = None  # the version of the service; None for the newest
    release: str = ""  # the path of the saved release that executes the step; "" for the code that is checked


@dataclass(frozen=True, slots=True)
class Condition:
    """An environment in which the operations are executed.  All conditions must produce the same results."""

    name: str
    hash_seed: str
    restart_every: int = 0  # number of operations between restarts, or 0 for no restarts
    python: str = sys.executable


CONDITIONS = (
    Condition("hash seed 0", "0"),
    Condition("hash seed 1", "1"),
    Condition("a random hash seed", "random"),
    Condition("a restart after every third operation", "0", restart_every=3),
    Condition("a restart after every operation", "2", restart_every=1),
)


def check_determinism(
    service: type[StateMachine] | str,
    operations: Sequence[bytes],
    *,
    clients: Sequence[str] = _CLIENTS,
    roles: Sequence[str] = (),
    pythons: Sequence[str | Path] = (),
    earlier: Mapping[str, Sequence[bytes]]
    | Mapping[Path, Sequence[bytes]]
    | Mapping[int, Sequence[bytes]]
    | None = None,
) -> bytes:
    """Check that ``operations`` produce the same results and state under all conditions, and return the Merkle root.

    The conditions differ in the hash seed, and in whether the service is restarted between operations.  Each runs in
    a separate process and an empty directory.  After the last operation, 30 empty batches advance the clock by several
    years so that the timers run.

    ``service`` is an importable class, or its name in the form "package.module:Class".  For a typed service, create
    each operation with a call such as ``Ledger.pay.encode(...)``.  The ``clients`` take turns sending the operations,
    and have the given ``roles``.

    To check an upgrade and its migrations, pass ``earlier``.  It maps the paths of saved releases, oldest first, to the
    operations that each executes before the switch.  If a key is a number instead, the new code executes them under
    that version.  Each entry of ``pythons`` adds a condition.  It is the command or path of another interpreter that
    has bft installed.

    Raises NotDeterministic if two executions differ, if the service breaks a rule of releases, or if a library reads a
    time zone from the machine.  Raises ValueError if the check would prove nothing, because the service cannot be found
    or run, an operation or a timer raises an exception, or every operation is refused.

    >>> from bft.kv import KeyValue, encode_put
    >>> len(check_determinism(KeyValue, [encode_put(b"key", b"value")]))
    32
    """
    name = service if isinstance(service, str) else _name_of(service)
    senders = {client: list(roles) for client in clients}
    reference = CONDITIONS[0]
    others = [*CONDITIONS[1:], *map(_under, pythons)]
    calls = _earlier_steps(name, earlier or {})
    calls += [_Step(each) for each in operations]
    steps = [*calls, *[_Step(1 << wait) for wait in range(_WAITS)]]
    expected = _execute(name, steps, senders, reference)
    refusals = [refusal for _, _, refusal, _ in expected[: len(calls)]]
    if all(refusals):
        why = f"every operation is refused, the first with {refusals[0]}" if refusals else "there is no operation"
        raise ValueError(f"nothing of {name} was checked: {why}; if the operations require roles, pass them in `roles`")
    for condition in others:
        found = _execute(name, steps, senders, condition)
        if found[-1][3] != expected[-1][3]:
            raise NotDeterministic(
                f"{name} has different declarations with {condition.name} than with {reference.name}: a default or a "
                "bound is computed when the module is imported"
            )
        for number, (first, second) in enumerate(zip(expected, found, strict=True)):
            if first != second:
                raise NotDeterministic(_difference(name, steps[: number + 1], senders, reference, condition))
    return bytes(expected[len(calls) - 1][1])


def _earlier_steps(name: str, earlier: Mapping[Any, Sequence[bytes]]) -> list[_Step]:
    steps = []
    for key, operations in earlier.items():
        if isinstance(key, int):
            steps += [_Step(each, version=key) for each in operations]
        else:
            saved_release(name, key)  # report a wrong path before any process starts
            steps += [_Step(each, release=str(Path(key).absolute())) for each in operations]
    return sorted(steps, key=lambda step: step.version or 0)


def _under(python: str | Path) -> Condition:
    """Return a copy of the first condition that uses the interpreter `python`."""
    found = shutil.which(python)
    if found is None:
        raise ValueError(f"could not find the interpreter {python}: expected the command or path of a Python")
    return replace(CONDITIONS[0], name=str(python), python=str(Path(found).absolute()))


def _import_path(python: str) -> list[Path]:
    """Return this process's import path.  For another interpreter, omit the standard library and installed packages."""
    entries = [Path(entry).absolute() for entry in sys.path]
    if python == sys.executable:
        return entries
    own = (sysconfig.get_path("stdlib"), *site.getsitepackages(), site.getusersitepackages())
    return [entry for entry in entries if not any(map(entry.is_relative_to, own))]


def _name_of(service: object) -> str:
    if not (isinstance(service, type) and issubclass(service, StateMachine)):
        raise TypeError(f"expected the class of a service, as in check_determinism(Counter, ...), got {service!r}")
    if service.__module__ == "__main__":
        raise ValueError(f"{service.__qualname__} is defined in the main script: move it to a module and import it")
    if "." in service.__qualname__:
        raise ValueError(f"{service.__qualname__} cannot be imported by name: put it at the top level of a module")
    return name_of(service)


def _execute(name: str, steps: Sequence[_Step], senders: _Senders, condition: Condition, *, items: bool = False) -> Any:
    """Execute the steps in a new process, and return (result hash, root, refusal, declarations hash) for each step.

    If `items` is true, return the last result and the entire state instead.
    """
    task = pack_strict([name, [list(step) for step in steps], senders, condition.restart_every, items])
    environment = os.environ | {
        "PYTHONHASHSEED": condition.hash_seed,
        "PYTHONPATH": os.pathsep.join(map(str, _import_path(condition.python))),
    }
    environment.pop(RELEASE_PATH, None)  # the caller's own code is checked, not the release that its shell has set
    with tempfile.TemporaryDirectory(prefix="bft-determinism-") as directory:
        done = subprocess.run(  # noqa: S603 (this very module)
            [condition.python, "-P", "-c", f"import {__name__} as this; this.main()"],
            input=task,
            capture_output=True,
            cwd=directory,
            env=environment,
            check=False,
        )
    if zone := reported_zone(done.stderr):
        raise NotDeterministic(f"{name} uses the zone {zone} through a library, which {ZONES}")
    printed = done.stderr.decode(errors="replace").strip()
    if done.returncode != 0:
        if violation := _VIOLATION.search(printed):
            raise NotDeterministic(violation[0])
        raise ValueError(f"{name} failed under {condition.name}: {printed}")
    return unpack(done.stdout)


def _difference(name: str, steps: Sequence[_Step], senders: _Senders, first: Condition, second: Condition) -> str:
    """Describe how the two conditions differ after the last step.

    The steps are executed again, so that the first execution does not have to return every intermediate state.
    """
    result, state = _execute(name, steps, senders, first, items=True)
    other_result, other_state = _execute(name, steps, senders, second, items=True)
    where = f"{name} is not deterministic: {_named(len(steps) - 1, steps[-1])},"
    if result != other_result:
        return f"{where} gives {_short(result)} with {first.name} and {_short(other_result)} with {second.name}"
    mine = dict(state)
    theirs = dict(other_state)
    for key in sorted(mine.keys() | theirs.keys()):
        if mine.get(key) != theirs.get(key):
            what = f"key {_short(key[1:])}" if key.startswith(application_key(b"")) else "an event"
            one, other = (
                _short(value and readable_event(value) if is_event(key) else value)
                for value in (mine.get(key), theirs.get(key))
            )
            return f"{where} leaves {what} as {one} with {first.name} and as {other} with {second.name}"
    return (
        f"{where} produced a different result or state with {second.name} than with {first.name}, "
        "but not when it was repeated"
    )


def _named(number: int, step: _Step) -> str:
    if isinstance(step.action, int):
        return f"a timer or a migration, at most {step.action} s after the last operation"
    return f"operation {number}, {_short(step.action)}"


def _short(value: bytes | None) -> str:
    if value is None:
        return "nothing"
    return repr(value) if len(value) <= _SHOWN_BYTES else f"{value[:_SHOWN_BYTES]!r}... ({len(value)} bytes)"


class _Failed(Exception):
    """Raised in the executing process when the check cannot continue."""


class _Progress(NamedTuple):
    trail: list[Any]
    result: bytes = b""  # of the last step
    blocks: list[bytes] | None = None
    items: Sequence[Any] = ()


def _run(name: str, steps: Sequence[_Step], senders: _Senders, restart_every: int) -> _Progress:
    """Import each release in a process of its own, and fork that for each start, to discard any state in a module."""
    length = restart_every or len(steps)
    count = sum(isinstance(step.action, bytes) for step in steps)

    def run_release(code: Inspection, numbered: Sequence[tuple[int, _Step]], progress: _Progress) -> _Progress:
        with closing(LoadedService(name, code.release, in_place=code.in_place)) as loaded:
            for _, some in groupby(numbered, lambda each: each[0] // length):
                done = in_child(partial(_run_incarnation, loaded, list(some), senders, count, progress.blocks))
                progress = done._replace(trail=progress.trail + done.trail)
        return progress

    checked = inspect_release(name, options={}, check=True)
    if checked.defects:
        raise _Failed(checked.defects[0])
    progress = _Progress([])
    for path, numbered in groupby(enumerate(steps), lambda each: each[1].release):
        code = inspect_release(name, saved_release(name, path)) if path else checked
        progress = in_child(partial(run_release, code, list(numbered), progress))
    return progress


def _run_incarnation(
    code: LoadedService, steps: Sequence[tuple[int, _Step]], senders: _Senders, operations: int, held: list[Any] | None
) -> _Progress:
    """Simulate a replica from start to stop, starting from only the store's blocks."""
    state = ReplicatedState(code.create({}))
    bugs: list[BaseException] = []
    state.calls.on_bug = bugs.append
    if held is not None:
        state.checkpoints.restore(0, held)
    else:
        for client, roles in senders.items():
            for role in roles:
                grant(state, client, role)
    newest = state.calls.service.version
    declared = state.release.encoded_declarations(newest)
    trail = []
    result = b""
    for number, step in steps:
        if step.version is not None and not 1 <= step.version < newest:
            raise _Failed(f"invalid version {step.version} in `earlier`: expected one before the service's, {newest}")
        set_version(state, step.version or newest)
        if isinstance(step.action, int):
            seconds = (operations - 1) // _BATCH + 1 + step.action
            state.pass_time(seq=number + 1, time_ns=_EPOCH_NS + seconds * 10**9)
            state.finish_batch()
            result = b""
            refusal = ""
        else:
            seq = number // _BATCH + 1
            client = list(senders)[number % len(senders)]
            key = sha256(client.encode()).digest()
            time_ns = _EPOCH_NS + seq * 10**9
            result = state.apply(step.action, client=key, client_name=client, seq=seq, time_ns=time_ns)
            decoded = decode_result(result)
            refusal = "" if isinstance(decoded, Ok) else f"{decoded.code}: {decoded.message}"
        if bugs:
            raise _Failed(f"{_named(number, step)}, fails with `internal`:\n{''.join(format_exception(bugs[0]))}")
        root = state.checkpoints.take(0)  # any step may be the last before a restart
        trail.append((sha256(result).digest(), root, refusal, sha256(declared).digest()))
    snapshot = state.checkpoints.snapshot_at(0)
    if snapshot is None:
        return _Progress(trail, result, [])
    return _Progress(trail, result, list(snapshot.export()), list(snapshot.items()))


def main() -> None:
    """Execute the task on stdin and write the answer to stdout.  The service's own output is redirected to stderr."""
    answer = sys.stdout.buffer
    sys.stdout = sys.stderr
    name, steps, senders, restart_every, items = unpack(sys.stdin.buffer.read())
    report_machine_zones()
    try:
        done = _run(name, [_Step(*step) for step in steps], senders, restart_every)
    except _Failed as error:
        sys.exit(str(error))
    answer.write(pack_strict([done.result, done.items] if items else done.trail))
    answer.flush()
