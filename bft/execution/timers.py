"""The work that time alone causes: the service's timers, and the removal of old events."""

import struct
from collections.abc import Callable
from typing import Final

from bft.execution.activity import Activity
from bft.execution.workspace import Workspace
from bft.rules.limits import DUE_WORK_MAX, TIMER_PAUSES_S
from bft.service import Context
from bft.state.system_records import SystemRecord

_PAUSE: Final = struct.Struct(">BQ")  # the failures in a row, and the end of the pause
_NO_PAUSE: Final = 0, 0
_FAILED: Final = object()


class ServiceTimers:
    """Runs at the beginning of each batch, at no tenant's cost.  After a failure, all timers pause."""

    def __init__(self, workspace: Workspace) -> None:
        self._workspace: Final = workspace
        self._calls: Final = workspace.calls
        self._due_ns: int | None = None
        self._is_stale = True
        self._pause = _NO_PAUSE

    def load(self, record: bytes | None) -> None:
        """Continue with an adopted state, which has this `TIMER_PAUSE` record."""
        self._pause = _PAUSE.unpack(record) if record else _NO_PAUSE
        self._is_stale = True

    def on_state_changed(self) -> None:
        """Ask the service again before the next use of `due_ns`."""
        self._is_stale = True

    @property
    def due_ns(self) -> int | None:
        """When time alone changes the state, on the agreed clock; None if it never does."""
        if not self._workspace.in_force.may_execute:
            return None
        service_ns, events_ns = self._service_due_ns(), self._workspace.events.due_ns
        if service_ns is None:
            return events_ns
        return service_ns if events_ns is None else min(service_ns, events_ns)

    def _service_due_ns(self) -> int | None:
        if self._is_stale:
            calls, workspace = self._calls, self._workspace
            # Otherwise the answer would depend on queries, which replicas do not share.
            workspace.store.begin_query()
            calls.on_activity(Activity("timer", workspace.position.seq))
            due_ns = calls.guarded(
                calls.service.due_ns,
                (workspace.read_view,),
                check=_checked_time,
                on_failure=self._never_due,
                is_ordered=True,
            )
            calls.on_activity(None)
            self._due_ns = None if due_ns is None else max(due_ns, self._pause[1])
            self._is_stale = False
        return self._due_ns

    def run_due(self) -> None:
        """Do the work that is due at the time of the batch that begins."""
        workspace, service = self._workspace, self._calls.service
        time_ns = workspace.position.time_ns
        workspace.events.remove_due(time_ns)
        workspace.store.begin_batch()
        work = 0
        for _ in range(service.due_calls_max):
            if work >= DUE_WORK_MAX:
                return
            due_ns = self._service_due_ns()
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
        """Call a method for timers as an operation of its own; return its result, or `_FAILED`."""
        workspace, calls = self._workspace, self._calls
        context = workspace.context()
        calls.on_activity(Activity("timer", workspace.position.seq))
        workspace.position.offset += 1
        workspace.keys.begin()
        workspace.events.begin(context)
        result = calls.guarded(method, (context,), check=self._kept, on_failure=self._failed, is_ordered=True)
        if result is _FAILED:
            workspace.keys.rollback()
        else:
            workspace.keys.commit()
        workspace.position.offset += workspace.events.end(is_kept=result is not _FAILED)
        calls.on_activity(None)
        return result

    def _kept(self, result: object) -> object:
        """Charge for keeping the writes, as for an operation.  Raises as the service's calls do."""
        keys = self._workspace.keys
        keys.surcharge(keys.keeping_work)
        return result

    def _set_pause(self, failures: int, until_ns: int) -> None:
        if self._pause != (failures, until_ns):
            self._pause = failures, until_ns
            self._workspace.records.put(SystemRecord.TIMER_PAUSE, _PAUSE.pack(failures, until_ns) if failures else None)

    def _never_due(self, bug: BaseException) -> int | None:
        self._calls.on_bug(bug)
        return None

    def _failed(self, bug: BaseException) -> object:
        self._calls.on_bug(bug)
        return _FAILED


def _checked_time(due_ns: object) -> int | None:
    if due_ns is None or type(due_ns) is int:
        return due_ns
    raise TypeError("`due_ns` returns an int or None")
