"""Finds what fails under a successor although it works under the release in force.

Results may differ freely.  Only new exceptions count, so a client cannot block upgrades with calls or rows that fail
under both releases.
"""

import sys
import time
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from itertools import islice
from typing import Final

from bft.common.escaping import plain
from bft.common.releases.inspection import inspect_release
from bft.common.releases.release import Release
from bft.errors import ServiceError
from bft.execution.governance.policy import Policy
from bft.execution.governance.versions import Versions
from bft.execution.replicated_state import ReplicatedState
from bft.execution.state.snapshot import Snapshot
from bft.execution.state.system_records import SystemRecord
from bft.execution.state.tree_keys import application_key
from bft.ops.progress import Report
from bft.ops.restore.backup_replay import BackedUpState
from bft.ops.trial.migration import REPORT_EVERY_S, cause_of, migrate
from bft.ops.trial.recent_calls import Call, RecentCalls, is_failure
from bft.protocol.contract.results import decode_result
from bft.protocol.contract.state_machine import StateMachine
from bft.protocol.rules.versions import NEWEST
from bft.service.stored_values import checks_of

_SHOWN_MAX: Final = 5
_SHOWN_KEY_BYTES: Final = 120
_VALUES_PER_STEP: Final = 64

_Subject = Call | bytes | str  # a call, a store key, or the name of a timer
_Failures = dict[_Subject, str]  # with the exception


class Comparison:
    """Runs both releases on a copy of the state.  `on_step` is told what is about to run, at short intervals."""

    def __init__(
        self, copy: BackedUpState, recent: RecentCalls, *, report: Report, on_step: Callable[[str], None]
    ) -> None:
        self._copy: Final = copy
        self._stated: Final = copy.stated
        self._calls: Final = recent.sample()
        self._has_whole_history: Final = recent.batches == copy.seq and copy.epochs.configs[0].genesis_root is None
        self._report: Final = report
        self._on_step: Final = on_step
        self._running = ""

    def require_no_new_failure(self, successor: Release, versions: Versions) -> None:
        """Report the findings.  Raises ServiceError if there are any, and ServiceNotFound if code does not load."""
        copy = self._copy
        current = copy.choice.release_for(copy.seq + 1, self._stated, copy.config)
        with self._loaded(current, "the release in force") as service:
            old = self._state(service, copy.snapshot, self._stated.versions)
            known = self._repeat_history(service, self._stated.versions) | self._repeat(old, self._calls)

        with self._loaded(successor, "the new release") as service:
            try:
                old.in_force.use_service(service)
            except ValueError as error:
                raise ServiceError(f"{error}; correct the code") from error
            values = self._check_values(service, versions)
            calls = self._repeat_history(service, versions)
            state = self._state(service, copy.snapshot, self._stated.versions)
            self._migrate(state, versions)
            calls |= self._repeat(state, self._calls)

        if values:
            with self._loaded(current, "the release in force") as service:
                known |= self._check_values(service, self._stated.versions, among=values)
        new = {subject: cause for subject, cause in (values | calls).items() if subject not in known}
        if new:
            self._report_failures(new)
            raise ServiceError("the new release fails on data or calls that work now; correct the code")
        self._report(f"the trial found no new failure in the stored data or in {len(self._calls):,} recent calls")

    def _report_failures(self, failures: Mapping[_Subject, str]) -> None:
        for subject, cause in islice(failures.items(), _SHOWN_MAX):
            self._report(plain(f"{_described(subject)} fails with {cause}"))
        if len(failures) > _SHOWN_MAX:
            self._report(f"and {len(failures) - _SHOWN_MAX:,} more")

    @contextmanager
    def _loaded(self, release: Release | None, name: str) -> Iterator[StateMachine]:
        config = self._copy.config
        self._running = name
        self._step("starting")
        with closing(inspect_release(config.service, release).load()) as code:
            yield code.create(config.service_options)

    def _step(self, doing: str) -> None:
        self._on_step(f"{self._running} was {doing}")

    def _state(self, service: StateMachine, snapshot: Snapshot | None, versions: Versions) -> ReplicatedState:
        """Open a snapshot, or the empty state, under today's policy.  The snapshot itself never changes."""
        latest = self._copy.snapshot
        state = ReplicatedState(service)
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

    def _check_values(
        self, service: StateMachine, versions: Versions, among: Container[_Subject] | None = None
    ) -> _Failures:
        snapshot = self._copy.snapshot
        state = self._state(service, snapshot, versions)
        failures: _Failures = {}
        reported_at = time.monotonic()
        for prefix, check in checks_of(type(service), versions.service).items():
            name = prefix[:-1].decode()
            start = application_key(prefix)
            end = start[:-1] + b"0"  # the character after the slash
            for done, (tree_key, value) in enumerate(snapshot.items(start, end)):
                if done % _VALUES_PER_STEP == 0:
                    self._step(f"reading {name}")
                if time.monotonic() >= reported_at + REPORT_EVERY_S:
                    reported_at = time.monotonic()
                    self._report(f"{name}: {self._running} has read {done:,} of {snapshot.usage(start, end).keys:,}")
                key = tree_key[len(start) :]
                if among is not None and prefix + key not in among:
                    continue
                bug = state.reads.failure_of(partial(check, key, value))
                if bug is not None:
                    failures[prefix + key] = sys.intern(cause_of(bug))  # millions of rows may fail in the same way
        return failures

    def _migrate(self, state: ReplicatedState, versions: Versions) -> None:
        # Searching a large index for collisions takes long, but runs no code of the service.
        state.calls.on_activity = lambda activity: self._step("migrating") if activity else self._on_step("")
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

    def _repeat_history(self, service: StateMachine, versions: Versions) -> _Failures:
        """Repeat calls on the earliest state that is available.  The latest one refuses many of them as duplicates."""
        copy = self._copy
        if self._has_whole_history:
            return self._repeat(self._state(service, None, versions), self._calls)
        later = [call for call in self._calls if call.seq > copy.checkpoint]
        return self._repeat(self._state(service, copy.base, versions), later)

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
