"""The replicated state of `bft dev`, which shows and records each call, and rebuilds its data for new code.

The rebuild changes the state outside any batch.  That is possible only because there is no other replica to agree with.
Sessions are not touched, so clients continue.
"""

import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from itertools import groupby
from typing import Any, Final

import msgspec.json
from msgspec.structs import replace

from bft.cli.dev.cpu_limit import EndlessCall, limit_cpu_time
from bft.cli.dev.history import History, Step
from bft.cli.dev.terminal import call_line, silenced, traceback_of
from bft.client.typed.interface import Interface
from bft.errors import ApplicationError
from bft.execution.governance.policy import Policy
from bft.execution.governance.versions import Versions
from bft.ops.progress import Report
from bft.protocol.contract.canonical import call_in
from bft.protocol.contract.results import is_ok
from bft.protocol.contract.state_machine import ReadContext, StateMachine
from bft.protocol.contract.users import for_user
from bft.protocol.rules.versions import NEWEST
from bft.testing.checked_state import CheckedState

_SHOWN_FAILURES_MAX: Final = 10
_policy_of: Final = cache(Policy.decode)


class DevState(CheckedState):
    """Call `rebuild` once the replica has been created."""

    def __init__(self, service: StateMachine, history: History, report: Report) -> None:
        super().__init__(service)
        self.in_force.known_versions = Versions(NEWEST, sys.maxsize)  # the saved state may have any version
        self._history: Final = history
        self._report: Final = report
        self._highest_offset = 0  # during a rebuild: subscribers accept no event that lies beyond the position
        self._answer: Final = self.reads.answer
        self.reads.answer = self._answer_and_show  # type: ignore[method-assign]

    # --- new calls

    def _answer_and_show(self, context: ReadContext, operation: bytes) -> bytes:
        result = self._answer(context, operation)
        if not operation.startswith(b'["$'):  # bft's own queries
            self._report(call_line(context.client_name, operation, result))
        return result

    def pass_time(self, *, seq: int, time_ns: int, now_ns: int | None = None) -> None:
        offset = self.position.offset
        super().pass_time(seq=seq, time_ns=time_ns, now_ns=now_ns)
        if self.position.offset != offset:
            self._history.add(replace(self._here(), offset=offset))

    def apply_all(self, operations: Sequence[bytes], **request: Any) -> tuple[list[bytes], int]:
        """Execute the operations one by one.  None is postponed halfway, because it would then print twice."""
        results = []
        work = result_bytes = 0
        for operation in operations:
            step = replace(
                self._here(), operation=operation, client=request["client"], client_name=request["client_name"]
            )
            (result,), spent = super().apply_all((operation,), **request | {"work_max": None})
            if is_ok(result):
                self._history.add(step)
            self._report(call_line(step.client_name, operation, result))
            results.append(result)
            work += spent
            result_bytes += len(result)
            if max(work, result_bytes) >= request["budget"]:
                break
        return results, work

    def _here(self) -> Step:
        position = self.position
        return Step(position.offset, position.seq, position.time_ns, position.now_ns, self.in_force.policy.record)

    # --- new code

    def rebuild(self) -> str:
        """Run all earlier calls again, report those that fail, and return a summary."""
        self.in_force.known_versions = Versions(NEWEST, self.calls.service.version)
        self.in_force.use_versions(self.in_force.known_versions)
        present = self._here()
        self._clear()
        self._highest_offset = max([step.offset + 1 for step in self._history.steps], default=0)
        bugs: list[BaseException] = []
        self.calls.on_bug = bugs.append
        self.calls.on_activity = limit_cpu_time
        self.checks_determinism = False
        with silenced():
            outcomes = self._repeat_history(bugs)
        self.checks_determinism = True
        self.calls.on_bug = lambda bug: self._report(traceback_of(bug))
        self._move_to(replace(present, now_ns=max(present.now_ns, self.position.now_ns)))
        self.position.offset = max(present.offset, self._highest_offset)
        return self._report_outcomes(outcomes, bugs)

    def _clear(self) -> None:
        self._store.delete_service_data()
        self._workspace.events.load()
        self.timers.load(None)

    def _move_to(self, step: Step) -> None:
        position = self.position
        self._highest_offset = max(self._highest_offset, position.offset)
        position.offset = step.offset
        position.seq = step.seq
        position.time_ns = step.time_ns
        position.now_ns = step.now_ns
        self.set_policy(_policy_of(step.policy))

    def _repeat_history(self, bugs: list[BaseException]) -> list[str]:
        """Return the result of `_repeat` for each call.  Give up after one that does not end."""
        description = self.calls.typed.description(self.in_force.versions.service)
        interface = msgspec.json.decode(description, type=Interface | None)
        outcomes = []
        for _, steps in groupby(self._history.steps, lambda step: (step.seq, step.time_ns)):
            batch = list(steps)
            first = batch[0]
            self._move_to(first)
            super().pass_time(seq=first.seq, time_ns=first.time_ns, now_ns=first.now_ns)
            for step in batch:
                if _is_endless(bugs):
                    break
                if step.operation is not None:
                    outcomes.append(self._repeat(step, step.operation, interface))
            self.finish_batch()
            if _is_endless(bugs):
                break
        return outcomes

    def _repeat(self, step: Step, operation: bytes, interface: Interface | None) -> str:
        """Run a call at its old offset, because later calls may use that as an id.  Return a line if it fails."""
        self._move_to(step)
        (result,), _ = super().apply_all(
            (_for_new_code(operation, interface),),
            client=step.client,
            client_name=step.client_name,
            seq=step.seq,
            time_ns=step.time_ns,
            budget=1,
        )
        return "" if is_ok(result) else call_line(step.client_name, operation, result)

    def _report_outcomes(self, outcomes: list[str], bugs: list[BaseException]) -> str:
        failures = [line for line in outcomes if line]
        if bugs:
            self._report(traceback_of(bugs[-1]))
        for line in failures[:_SHOWN_FAILURES_MAX]:
            self._report(f"no longer succeeds: {line}")
        calls = sum([step.operation is not None for step in self._history.steps])
        summary = f"loaded {type(self.calls.service).__name__}: {outcomes.count('')} of {calls} earlier calls succeed"
        if failures:
            summary += "; the others are tried again at each save, until you start with --reset"
        return summary


def _is_endless(bugs: list[BaseException]) -> bool:
    return bool(bugs) and isinstance(bugs[-1], EndlessCall)


def _for_new_code(operation: bytes, interface: Interface | None) -> bytes:
    """Encode a call again, because its arguments may have been added, removed, renamed or reordered."""
    call = call_in(operation)
    if call is None or interface is None:
        return operation
    with suppress(ApplicationError):  # the service refuses it for the same reason
        declared = interface.signature(call.name).arguments
        arguments = {name: value for name, value in call.arguments.items() if name in declared["properties"]}
        removed = [name for name in call.arguments if name not in arguments]
        missing = [name for name in declared["required"] if name not in arguments]
        if len(removed) == len(missing) == 1:
            arguments[missing[0]] = call.arguments[removed[0]]
        return for_user(interface.encode(call.name, arguments), call.user or None, call.roles)
    return operation
