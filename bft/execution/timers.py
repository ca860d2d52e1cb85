"""Work that is triggered by the passage of time: the service's timers and the removal of old events."""

import struct
from collections.abc import Callable
from typing import Final

from bft.execution.activity import Activity
from bft.execution.running_release import RunningRelease
from bft.execution.workspace import Workspace
from bft.protocol.contract.state_machine import Context, DueTimes
from bft.protocol.rules.limits import DUE_WORK_MAX, TIMER_EVENTS_FACTOR, TIMER_PAUSES_S
from bft.state.system_records import SystemRecord

_PAUSE: Final = struct.Struct(">BQ")  # the number of consecutive failures, and the end of the pause
_NO_PAUSE: Final = 0, 0
_FAILED: Final = object()


class ServiceTimers:
    """Runs due timers at the start of each batch, without charging any tenant.  After a failure, all timers pause."""

    def __init__(self, workspace: Workspace, release: RunningRelease) -> None:
        self._release: Final = release
        self._workspace: Final = workspace
        self._calls: Final = workspace.calls
        self._due = DueTimes()
        self._is_stale = True
        self._pause = _NO_PAUSE
        self.are_held = False  # only the harness sets this, to let calls overtake the service's timers

    def load(self, record: bytes | None) -> None:
        """Load the `TIMER_PAUSE` record of an adopted state."""
        self._pause = _PAUSE.unpack(record) if record else _NO_PAUSE
        self._is_stale = True

    def on_state_changed(self) -> None:
        """Invalidate the cached due time, so that the service is asked again the next time it is needed."""
        self._is_stale = True

    @property
    def due_ns(self) -> int | None:
        """The next due time on the agreed clock, assuming the wall clock's lead is the same as in the last batch."""
        position = self._workspace.position
        return self.due_ns_at(position.now_ns - position.time_ns)

    def due_ns_at(self, lead_ns: int) -> int | None:
        """Return the agreed time at which a timer or expiry next changes the state, or None if nothing is scheduled.

        `lead_ns` is how far the wall clock is ahead of the agreed clock.  The lead grows with every outage.
        """
        if not self._release.may_execute:
            return None
        return _earlier(self._service_due_ns(lead_ns), self._workspace.events.due_ns)

    def _service_due_ns(self, lead_ns: int) -> int | None:
        if self._is_stale:
            self._due = self._ask_service()
            self._is_stale = False
        due_ns, date_ns = self._due
        if date_ns is not None:
            is_reached = date_ns <= self._workspace.position.now_ns  # although the next wall clock may be behind
            due_ns = _earlier(due_ns, 0 if is_reached else date_ns - lead_ns)
        return None if due_ns is None else max(due_ns, self._pause[1])

    def _ask_service(self) -> DueTimes:
        calls = self._calls
        workspace = self._workspace
        workspace.store.begin_query()  # otherwise the answer would depend on queries, which replicas do not share
        calls.on_activity(Activity("timer", workspace.position.seq))
        due = calls.guarded(
            calls.service.due_ns_by_clock,
            (workspace.read_view, workspace.in_force.versions.service),
            check=_checked_times,
            on_failure=self._never_due,
            is_ordered=True,
        )
        calls.on_activity(None)
        return due

    def run_due(self) -> None:
        """Do the work that is due at the start of the current batch."""
        workspace = self._workspace
        service = self._calls.service
        time_ns = workspace.position.time_ns
        workspace.events.remove_due(time_ns)
        workspace.store.begin_batch()
        if self.are_held:
            return
        work = 0
        for _ in range(service.due_calls_max):
            if work >= DUE_WORK_MAX:
                return
            due_ns = self._service_due_ns(workspace.position.now_ns - time_ns)
            if due_ns is None or due_ns > time_ns:
                return
            self._is_stale = True
            has_run = self._without_client(service.on_due) is not _FAILED
            work += workspace.keys.work
            if has_run or self._without_client(service.postpone_due) is True:
                self._set_pause(*_NO_PAUSE)
            else:
                failures = min(self._pause[0] + 1, len(TIMER_PAUSES_S))
                self._set_pause(failures, time_ns + TIMER_PAUSES_S[failures - 1] * 10**9)

    def _without_client(self, method: Callable[[Context], object]) -> object:
        """Call a timer method as a separate operation, and return its result or `_FAILED`."""
        workspace = self._workspace
        calls = self._calls
        context = workspace.context()
        calls.on_activity(Activity("timer", workspace.position.seq))
        workspace.position.offset += 1
        workspace.keys.begin()
        # Calls stop at the limit itself, so they cannot use up the room above it.
        workspace.events.begin(context, TIMER_EVENTS_FACTOR)
        result = calls.guarded(method, (context,), check=self._kept, on_failure=self._failed, is_ordered=True)
        if result is _FAILED:
            workspace.keys.rollback()
        else:
            workspace.keys.commit()
        workspace.position.offset += workspace.events.end(is_kept=result is not _FAILED)
        calls.on_activity(None)
        return result

    def _kept(self, result: object) -> object:
        """Charge for keeping the writes, as for an operation.  May raise, like the service itself."""
        keys = self._workspace.keys
        keys.surcharge(keys.keeping_work)
        return result

    def _set_pause(self, failures: int, until_ns: int) -> None:
        if self._pause != (failures, until_ns):
            self._pause = failures, until_ns
            self._workspace.records.put(SystemRecord.TIMER_PAUSE, _PAUSE.pack(failures, until_ns) if failures else None)

    def _never_due(self, bug: BaseException) -> DueTimes:
        self._calls.on_bug(bug)
        return DueTimes()

    def _failed(self, bug: BaseException) -> object:
        self._calls.on_bug(bug)
        return _FAILED


def _checked_times(times: tuple[object, object]) -> DueTimes:
    due_ns, date_ns = times
    if (due_ns is None or type(due_ns) is int) and (date_ns is None or type(date_ns) is int):
        return DueTimes(due_ns, date_ns)
    raise TypeError("`due_ns` must return an int or None")


def _earlier(one_ns: int | None, other_ns: int | None) -> int | None:
    if one_ns is None or other_ns is None:
        return other_ns if one_ns is None else one_ns
    return min(one_ns, other_ns)
