"""Finds what fails under a successor although it works under the release in force, or would split the cluster.

The results of the two releases may differ freely.  Only new exceptions count, so a client cannot block upgrades with
calls or rows that fail under both.  The successor must then agree with itself in a process with another hash seed.

Each release runs in a child process, which announces its steps so that a hang or an exit can be attributed to one.
"""

import sys
import time
from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import closing
from functools import partial
from hashlib import sha256
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple, cast

from bft.common.config import ClusterConfig
from bft.common.escaping import plain
from bft.errors import ServiceError
from bft.execution.replicated_state import ReplicatedState
from bft.execution.service_calls import Layout, layout_of, require_layout
from bft.governance.policy import Policy
from bft.governance.versions import Versions
from bft.ops.progress import Report, ignore
from bft.ops.restore.backup_replay import BackedUpState
from bft.ops.trial.migration import REPORT_EVERY_S, cause_of, migrate
from bft.ops.trial.recent_calls import Call, RecentCalls, is_failure
from bft.protocol.contract.loader import ServiceNotFound
from bft.protocol.contract.results import decode_result
from bft.protocol.rules.versions import NEWEST
from bft.releases.child import Child, ChildFailed, Parent
from bft.releases.inspection import inspect_release
from bft.releases.release import Release
from bft.releases.service_output import unheard
from bft.service.stored_values import checks_of
from bft.state.snapshot import Snapshot
from bft.state.system_records import SystemRecord
from bft.state.tree_keys import application_key
from bft.storage.block_file import ScratchBlocks

_SHOWN_MAX: Final = 5
_SHOWN_KEY_BYTES: Final = 120
_VALUES_PER_STEP: Final = 64

type _Subject = Call | bytes | str  # a call, a store key, or the name of a timer
type _Failures = dict[_Subject, str]  # with the exception
type _Trace = list[tuple[str, bytes]]  # each step, with a digest of its result and of the state after it


class _Step(NamedTuple):
    doing: str  # "" while no code of the service runs, which has no time limit


class _Line(NamedTuple):
    text: str


class _Inputs(NamedTuple):
    """The copy of the state and the calls, as plain data that can be sent to a new interpreter."""

    config: ClusterConfig
    scratch: Path  # contains the blocks
    in_force: Versions
    latest: bytes  # the name of a snapshot
    calls: list[Call]
    earliest: bytes | None  # None for the empty state
    calls_after_earliest: list[Call]

    @classmethod
    def of(cls, copy: BackedUpState, recent: RecentCalls) -> _Inputs:
        calls = recent.sample()
        if copy.base is None or (recent.batches == copy.seq and copy.epochs.configs[0].genesis_root is None):
            earliest = None
            later = calls
        else:
            earliest = copy.base.name
            later = [call for call in calls if call.seq > copy.checkpoint]
        return cls(copy.config, copy.blocks.path, copy.stated.versions, copy.snapshot.name, calls, earliest, later)


class Comparison:
    """Runs both releases on a copy of the state.  A step that takes longer than `step_s` counts as a hang."""

    def __init__(
        self, copy: BackedUpState, current: Release, recent: RecentCalls, *, report: Report, step_s: float
    ) -> None:
        """Take over the copy, which cannot be read afterwards.  `current` is the release that the replicas run."""
        self._inputs: Final = _Inputs.of(copy, recent)
        self._current: Final = current
        self._report: Final = report
        self._step_s: Final = step_s
        copy.blocks.hand_over()

    def require_no_new_failure(self, successor: Release, versions: Versions) -> None:
        """Report the findings, and raise ServiceError if there are any."""
        in_current = partial(self._run, self._current, "the release in force")
        in_successor = partial(self._run, successor, "the new release")
        known, layout = in_current(_Checks.of_current)
        values, calls, trace = in_successor(lambda checks: checks.of_successor(versions, layout))
        if values:
            known |= in_current(lambda checks: checks.of_values(self._inputs.in_force, values))
        new = {subject: cause for subject, cause in (values | calls).items() if subject not in known}
        if new:
            self._report_failures(new)
            raise ServiceError("the new release fails on data or calls that work now; correct the code")
        if trace:
            second_trace = in_successor(partial(_Checks.trace_of, versions=versions), is_fresh=True)
            _require_same(trace, second_trace)
        if self._inputs.calls:
            count = len(self._inputs.calls)
            self._report(f"the trial found no new failure in the stored data or in {count:,} recent calls")
        else:
            self._report("warning: the trial found no recent call to repeat, so it has checked only the stored data")

    def _report_failures(self, failures: Mapping[_Subject, str]) -> None:
        for subject, cause in islice(failures.items(), _SHOWN_MAX):
            self._report(plain(f"{_described(subject)} fails with {cause}"))
        if len(failures) > _SHOWN_MAX:
            self._report(f"and {len(failures) - _SHOWN_MAX:,} more")

    def _run[T](self, release: Release, name: str, check: Callable[[_Checks], T], *, is_fresh: bool = False) -> T:
        """Return the result of `check`, which runs in a new `Child` that has imported `release`."""
        work = partial(_check_in_child, check, release, name, self._inputs)
        doing = "starting"
        try:
            with closing(Child(work, is_fresh=is_fresh)) as child:
                while True:
                    match child.receive(self._step_s if doing else None):
                        case _Step() as step:
                            doing = step.doing
                        case _Line(text):
                            self._report(text)
                        case result:
                            return cast("T", result)
        except ChildFailed as error:
            if not doing:
                raise
            raise ServiceError(f"{error.reason} while {name} was {doing}; correct the code") from error


def _require_same(trace: _Trace, second_trace: _Trace) -> None:
    for (step, digest), (_, second_digest) in zip(trace, second_trace, strict=True):
        if digest != second_digest:
            raise ServiceError(
                f"the new release would split the cluster: {plain(step)} returns, writes or emits something else in "
                "a second process; look for a clock, randomness, a set or state in the libraries that it calls"
            )


def _check_in_child[T](
    check: Callable[[_Checks], T], release: Release, name: str, inputs: _Inputs, parent: Parent
) -> T:
    with unheard():
        return check(_Checks(release, name, inputs, parent))


class _Checks:
    """Imports one release and finds its failures.  This runs in a child process."""

    def __init__(self, release: Release, name: str, inputs: _Inputs, parent: Parent) -> None:
        try:
            code = inspect_release(inputs.config.service, release, parent=inputs.scratch).load(inputs.scratch)
            self._service: Final = code.create(inputs.config.service_options)
        except ServiceNotFound as error:
            raise ServiceError(f"{error}; correct that") from error
        blocks = ScratchBlocks(inputs.scratch)  # no later process needs this one's writes, so it never hands them over
        self._latest: Final = Snapshot(blocks, inputs.latest)
        self._earliest: Final = None if inputs.earliest is None else Snapshot(blocks, inputs.earliest)
        self._name: Final = name
        self._inputs: Final = inputs
        self._parent: Final = parent
        self._trace: Final[_Trace] = []

    def of_current(self) -> tuple[_Failures, Layout]:
        """Return the calls that fail under the release in force, and its layout."""
        calls = self._repeat_history(self._inputs.in_force)
        calls |= self._repeat(self._state(self._latest, self._inputs.in_force), self._inputs.calls)
        return calls, layout_of(self._service)

    def of_successor(self, versions: Versions, layout: Layout) -> tuple[_Failures, _Failures, _Trace]:
        """Return the stored values and the calls that fail, and the trace.  Raises ServiceError."""
        try:
            require_layout(self._service, layout)
        except ValueError as error:
            raise ServiceError(f"{error}; correct the code") from error
        return self.of_values(versions), self._migrate_and_repeat(versions, self._report), self._trace

    def trace_of(self, versions: Versions) -> _Trace:
        """Return the trace that `of_successor` would return, and report nothing."""
        self._migrate_and_repeat(versions, ignore)
        return self._trace

    def _migrate_and_repeat(self, versions: Versions, report: Report) -> _Failures:
        calls = self._repeat_history(versions)
        state = self._state(self._latest, self._inputs.in_force)
        self._migrate(state, versions, report)
        return calls | self._repeat(state, self._inputs.calls)

    def _record(self, step: str, state: ReplicatedState, result: bytes = b"") -> None:
        """The root covers all writes, events and scheduled timers."""
        self._trace.append((step, sha256(state.root() + result).digest()))

    def _step(self, doing: str) -> None:
        self._parent.send(_Step(doing))

    def _report(self, text: str) -> None:
        self._parent.send(_Line(text))

    def _state(self, snapshot: Snapshot | None, versions: Versions) -> ReplicatedState:
        """Open a snapshot, or the empty state, under today's policy.  The snapshot itself never changes."""
        state = ReplicatedState(self._service)
        state.release.known_versions = Versions(NEWEST, sys.maxsize)
        if snapshot is not None:
            state.checkpoints.keep_blocks_in(snapshot.blocks.store)
            state.checkpoints.open(0, snapshot.name)
            state.position.now_ns = int.from_bytes(snapshot.get(SystemRecord.WALL_CLOCK.tree_key()) or b"")
        policy = self._latest.get(SystemRecord.POLICY.tree_key())
        state.set_policy(Policy.decode(policy) if policy else Policy())
        state.in_force.use_versions(versions)
        return state

    # --- stored data

    def of_values(self, versions: Versions, among: Container[_Subject] | None = None) -> _Failures:
        snapshot = self._latest
        state = self._state(snapshot, versions)
        failures: _Failures = {}
        reported_at = time.monotonic()
        for prefix, check in checks_of(type(self._service), versions.service).items():
            name = prefix[:-1].decode()
            start = application_key(prefix)
            end = start[:-1] + b"0"  # the character after the slash
            for done, (tree_key, value) in enumerate(snapshot.items(start, end)):
                if done % _VALUES_PER_STEP == 0:
                    self._step(f"reading {name}")
                if time.monotonic() >= reported_at + REPORT_EVERY_S:
                    reported_at = time.monotonic()
                    self._report(f"{name}: {self._name} has read {done:,} of {snapshot.usage(start, end).keys:,}")
                key = tree_key[len(start) :]
                if among is not None and prefix + key not in among:
                    continue
                bug = state.reads.failure_of(partial(check, key, value))
                if bug is not None:
                    failures[prefix + key] = sys.intern(cause_of(bug))  # millions of rows may fail in the same way
        return failures

    def _migrate(self, state: ReplicatedState, versions: Versions, report: Report) -> None:
        # Searching a large index for collisions takes long, but runs no code of the service.
        state.calls.on_activity = lambda activity: self._step("migrating" if activity else "")
        trial = migrate(state, versions.service, report=report)
        state.calls.on_activity = lambda _: None
        for line in trial.lines():
            report(line)
        if not trial.has_passed:
            raise ServiceError(
                f"rows fail or collide in the migration to version {versions.service}; correct the rows or the code"
            )
        state.in_force.use_versions(versions)
        if trial.tables:
            self._record(f"the migration to version {versions.service}", state)

    # --- calls

    def _repeat_history(self, versions: Versions) -> _Failures:
        """Repeat calls on the earliest state that is available.  The latest one refuses many of them as duplicates."""
        return self._repeat(self._state(self._earliest, versions), self._inputs.calls_after_earliest)

    def _repeat(self, state: ReplicatedState, calls: Sequence[Call]) -> _Failures:
        """Execute each call in a batch of its own, after the timers that are due."""
        failures: _Failures = {}
        causes: list[str] = []

        def on_bug(bug: BaseException) -> None:
            if state.calls.typed.running_timer:
                failures[state.calls.typed.running_timer] = cause_of(bug)
            else:
                causes.append(cause_of(bug))

        state.calls.on_bug = on_bug
        position = state.position
        for call in calls:
            self._step(f"repeating {call.describe()}")
            causes.clear()
            seq = max(position.seq + 1, call.seq)
            time_ns = max(position.time_ns + 1, call.clock_ns)
            state.pass_time(seq=seq, time_ns=time_ns, now_ns=max(position.now_ns, call.wall_ns))
            self._record(f"a timer that is due before {call.describe()}", state)
            (result,), _ = state.apply_all(
                [call.operation], client=call.client, client_name=call.client_name, seq=seq, time_ns=time_ns, budget=1
            )
            state.finish_batch()
            self._record(call.describe(), state, result)
            if causes or is_failure(decode_result(result)):
                failures[call] = causes[-1] if causes else RecursionError.__name__
        return failures


def _described(subject: _Subject) -> str:
    if isinstance(subject, Call):
        return subject.describe()
    if isinstance(subject, bytes):
        return subject[:_SHOWN_KEY_BYTES].decode(errors="replace")
    return f"the timer {subject}"
