"""Finds what fails under a successor although it works under the release in force.

Results may differ freely.  Only new exceptions count, so a client cannot block upgrades with calls or rows that fail
under both releases.

Each release runs in a child process, which announces its steps so that a hang or an exit can be attributed to one.
"""

import os
import sys
import time
from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import closing
from functools import partial
from itertools import islice
from typing import Final, NamedTuple, TypeVar, cast

from bft.common.escaping import plain
from bft.common.releases.child import Child, ChildFailed, Parent
from bft.common.releases.inspection import inspect_release
from bft.common.releases.release import Release
from bft.errors import ServiceError
from bft.execution.governance.policy import Policy
from bft.execution.governance.versions import Versions
from bft.execution.replicated_state import ReplicatedState
from bft.execution.service_calls import Layout, layout_of, require_layout
from bft.execution.state.snapshot import Snapshot
from bft.execution.state.system_records import SystemRecord
from bft.execution.state.tree_keys import application_key
from bft.ops.progress import Report
from bft.ops.restore.backup_replay import BackedUpState
from bft.ops.trial.migration import REPORT_EVERY_S, cause_of, migrate
from bft.ops.trial.recent_calls import Call, RecentCalls, is_failure
from bft.protocol.contract.loader import ServiceNotFound
from bft.protocol.contract.results import decode_result
from bft.protocol.rules.versions import NEWEST
from bft.service.stored_values import checks_of

_SHOWN_MAX: Final = 5
_SHOWN_KEY_BYTES: Final = 120
_VALUES_PER_STEP: Final = 64

T = TypeVar("T")
_Subject = Call | bytes | str  # a call, a store key, or the name of a timer
_Failures = dict[_Subject, str]  # with the exception


class _Step(NamedTuple):
    doing: str  # "" while no code of the service runs, which has no time limit


class _Line(NamedTuple):
    text: str


class Comparison:
    """Runs both releases on a copy of the state.  A step that takes longer than `step_s` counts as a hang."""

    def __init__(self, copy: BackedUpState, recent: RecentCalls, *, report: Report, step_s: float) -> None:
        self._copy: Final = copy
        self._recent: Final = recent
        self._report: Final = report
        self._step_s: Final = step_s

    def require_no_new_failure(self, successor: Release, versions: Versions) -> None:
        """Report the findings, and raise ServiceError if there are any.  The copy cannot be read afterwards."""
        copy = self._copy
        stated = copy.stated
        current = copy.choice.release_for(copy.seq + 1, stated, copy.config)
        copy.blocks.hand_over()
        known, layout = self._run(current, "the release in force", _Checks.of_current)
        values, calls = self._run(successor, "the new release", lambda checks: checks.of_successor(versions, layout))
        if values:
            known |= self._run(
                current, "the release in force", lambda checks: checks.of_values(stated.versions, values)
            )
        new = {subject: cause for subject, cause in (values | calls).items() if subject not in known}
        if new:
            self._report_failures(new)
            raise ServiceError("the new release fails on data or calls that work now; correct the code")
        repeated = len(self._recent.sample())
        self._report(f"the trial found no new failure in the stored data or in {repeated:,} recent calls")

    def _report_failures(self, failures: Mapping[_Subject, str]) -> None:
        for subject, cause in islice(failures.items(), _SHOWN_MAX):
            self._report(plain(f"{_described(subject)} fails with {cause}"))
        if len(failures) > _SHOWN_MAX:
            self._report(f"and {len(failures) - _SHOWN_MAX:,} more")

    def _run(self, release: Release | None, name: str, check: Callable[["_Checks"], T]) -> T:
        """Return the result of `check`, which runs in a new child process that has imported `release`."""

        def work(parent: Parent) -> T:
            os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # the service may print
            return check(_Checks(release, name, self._copy, self._recent, parent))

        doing = "starting"
        try:
            with closing(Child(work)) as child:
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


class _Checks:
    """Imports one release and finds its failures.  This runs in a child process."""

    def __init__(
        self, release: Release | None, name: str, copy: BackedUpState, recent: RecentCalls, parent: Parent
    ) -> None:
        scratch = copy.blocks.path
        try:
            code = inspect_release(copy.config.service, release, parent=scratch).load(scratch)
            self._service: Final = code.create(copy.config.service_options)
        except ServiceNotFound as error:
            raise ServiceError(f"{error}; correct that") from error
        copy.blocks.take_over()  # no later process needs this one's writes, so it never hands them over
        self._name: Final = name
        self._copy: Final = copy
        self._in_force: Final = copy.stated.versions
        self._calls: Final = recent.sample()
        self._has_whole_history: Final = recent.batches == copy.seq and copy.epochs.configs[0].genesis_root is None
        self._parent: Final = parent

    def of_current(self) -> tuple[_Failures, Layout]:
        """Return the calls that fail under the release in force, and its layout."""
        calls = self._repeat_history(self._in_force)
        calls |= self._repeat(self._state(self._copy.snapshot, self._in_force), self._calls)
        return calls, layout_of(self._service)

    def of_successor(self, versions: Versions, layout: Layout) -> tuple[_Failures, _Failures]:
        """Return the stored values and the calls that fail.  Raises ServiceError if the state cannot be migrated."""
        try:
            require_layout(self._service, layout)
        except ValueError as error:
            raise ServiceError(f"{error}; correct the code") from error
        values = self.of_values(versions)
        calls = self._repeat_history(versions)
        state = self._state(self._copy.snapshot, self._in_force)
        self._migrate(state, versions)
        return values, calls | self._repeat(state, self._calls)

    def _step(self, doing: str) -> None:
        self._parent.send(_Step(doing))

    def _report(self, text: str) -> None:
        self._parent.send(_Line(text))

    def _state(self, snapshot: Snapshot | None, versions: Versions) -> ReplicatedState:
        """Open a snapshot, or the empty state, under today's policy.  The snapshot itself never changes."""
        latest = self._copy.snapshot
        state = ReplicatedState(self._service)
        state.in_force.known_versions = Versions(NEWEST, sys.maxsize)
        if snapshot is not None:
            state.checkpoints.keep_blocks_in(snapshot.blocks.store)
            state.checkpoints.open(0, snapshot.name)
            state.position.now_ns = int.from_bytes(snapshot.get(SystemRecord.WALL_CLOCK.tree_key()) or b"")
        policy = latest.get(SystemRecord.POLICY.tree_key())
        state.set_policy(Policy.decode(policy) if policy else Policy())
        state.in_force.use_versions(versions)
        return state

    # --- stored data

    def of_values(self, versions: Versions, among: Container[_Subject] | None = None) -> _Failures:
        snapshot = self._copy.snapshot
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

    def _migrate(self, state: ReplicatedState, versions: Versions) -> None:
        # Searching a large index for collisions takes long, but runs no code of the service.
        state.calls.on_activity = lambda activity: self._step("migrating" if activity else "")
        trial = migrate(state, versions.service, report=self._report)
        state.calls.on_activity = lambda _: None
        for line in trial.lines():
            self._report(line)
        if not trial.has_passed:
            raise ServiceError(
                f"rows fail or collide in the migration to version {versions.service}; correct the rows or the code"
            )
        state.in_force.use_versions(versions)

    # --- calls

    def _repeat_history(self, versions: Versions) -> _Failures:
        """Repeat calls on the earliest state that is available.  The latest one refuses many of them as duplicates."""
        copy = self._copy
        if self._has_whole_history:
            return self._repeat(self._state(None, versions), self._calls)
        later = [call for call in self._calls if call.seq > copy.checkpoint]
        return self._repeat(self._state(copy.base, versions), later)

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
            result = state.apply(
                call.operation,
                client=call.client,
                client_name=call.client_name,
                seq=max(position.seq + 1, call.seq),
                time_ns=max(position.time_ns + 1, call.clock_ns),
                now_ns=max(position.now_ns, call.wall_ns),
            )
            if is_failure(decode_result(result)):
                failures[call] = causes[-1] if causes else RecursionError.__name__
        return failures


def _described(subject: _Subject) -> str:
    if isinstance(subject, Call):
        return subject.describe()
    if isinstance(subject, bytes):
        return subject[:_SHOWN_KEY_BYTES].decode(errors="replace")
    return f"the timer {subject}"
