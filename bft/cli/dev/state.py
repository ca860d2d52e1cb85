"""The replicated state of `bft dev`, which shows and records each call, and rebuilds its data for new code.

The rebuild changes the state outside any batch.  That is possible only because there is no other replica to agree with.
Sessions are not touched, so clients continue.
"""

import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import Any, Final

import msgspec.json
from msgspec.structs import replace

from bft.cli.dev.history import HISTORY_FILE, History, Step
from bft.cli.dev.policy import policy_of, with_role
from bft.cli.dev.skipped_time import skipped_ns
from bft.cli.dev.terminal import call_line, silenced, traceback_of
from bft.cli.hints import for_development
from bft.client.typed.interface import Interface
from bft.errors import ApplicationError
from bft.execution.reads import Reads
from bft.execution.replicated_state import ReplicatedState
from bft.execution.service_calls import ServiceCalls
from bft.governance.policy import Policy
from bft.governance.versions import Versions
from bft.ops.progress import Report
from bft.protocol.contract.canonical import call_in
from bft.protocol.contract.grants import USE_SERVICE
from bft.protocol.contract.results import DECLINED, NotOk, decode_result, encode_error, has_code, is_ok
from bft.protocol.contract.state_machine import Context, ReadContext, StateMachine
from bft.protocol.contract.users import for_user, selection_of
from bft.protocol.rules.refusals import DENIED
from bft.protocol.rules.versions import NEWEST
from bft.testing.mistakes import Mistakes

_SHOWN_FAILURES_MAX: Final = 10


class _NewCalls(Mistakes):
    """Checks each call, and passes its result on."""

    def __init__(self, calls: ServiceCalls, on_result: Callable[[ReadContext, bytes, bytes], None]) -> None:
        super().__init__(calls)
        self._on_result: Final = on_result

    def on_result(self, context: ReadContext, operation: bytes, result: bytes) -> None:
        self._on_result(context, operation, result)


def _with_own_remedy(result: bytes) -> bytes:
    """Reword a denial here, because the SDK would add a command that `bft dev` refuses."""
    if has_code(result, DENIED) and isinstance(denial := decode_result(result), NotOk):
        return encode_error(DENIED, for_development(denial.message))
    return result


class _DevReads(Reads):
    def answer(self, context: ReadContext, operation: bytes) -> bytes:
        return _with_own_remedy(super().answer(context, operation))


class DevState(ReplicatedState):
    """Call `rebuild` once the replica has been created.  Until then, nothing is checked, shown or recorded."""

    def __init__(self, service: StateMachine, directory: Path, cluster: str, report: Report) -> None:
        super().__init__(service)
        self.reads = _DevReads(self._workspace, self.release)
        self.release.known_versions = Versions(NEWEST, sys.maxsize)  # the saved state may have any version
        self._directory: Final = directory
        self._cluster: Final = cluster
        self._history: Final = History(directory / HISTORY_FILE)
        self._report: Final = report
        self.reads.skipped_ns = skipped_ns(directory)
        self._renames: Final[set[str]] = set()
        self._highest_offset = 0  # during a rebuild: subscribers accept no event that lies beyond the position

    # --- new calls

    def _on_result(self, context: ReadContext, operation: bytes, result: bytes) -> None:
        if isinstance(context, Context) and is_ok(result):
            step = replace(self._here(), operation=operation, client=context.client, client_name=context.client_name)
            self._history.add(replace(step, offset=context.offset - 1))
        if result != DECLINED and not operation.startswith(b'["$'):  # bft's own queries
            self._report(call_line(context.client_name, operation, result))

    def apply_all(self, operations: Sequence[bytes], **request: Any) -> tuple[list[bytes], int]:
        results, work = super().apply_all(operations, **request)
        return [_with_own_remedy(result) for result in results], work

    def due_ns_at(self, lead_ns: int) -> int | None:
        due_ns = super().due_ns_at(lead_ns)
        return due_ns and max(0, due_ns - self.reads.skipped_ns)

    def pass_time(self, *, seq: int, time_ns: int, now_ns: int | None = None) -> None:
        """Run both clocks ahead.  The batch's date is of no use for that, because it includes earlier skips."""
        offset = self.position.offset
        self.reads.skipped_ns = skipped_ns(self._directory)
        now_ns = max(self.position.now_ns, time.time_ns() + self.reads.skipped_ns)
        super().pass_time(seq=seq, time_ns=time_ns + self.reads.skipped_ns, now_ns=now_ns)
        if self.position.offset != offset and self.calls.observer is not None:
            self._history.add(replace(self._here(), offset=offset))

    def _here(self) -> Step:
        position = self.position
        policy = self.in_force.policy.record
        return Step(position.offset, position.seq, position.time_ns, position.now_ns, policy, cluster=self._cluster)

    # --- new code

    def rebuild(self, policy: Policy) -> str:
        """Run all earlier calls again, report those that fail, and return a summary.  Then use `policy`."""
        self.release.known_versions = Versions(NEWEST, self.calls.service.version)
        self.in_force.use_versions(self.release.known_versions)
        self.set_policy(policy)
        present = self._here()
        self._history.forget_after(self._cluster, present.seq)
        self._clear()
        self._highest_offset = max([step.offset + 1 for step in self._history.steps], default=0)
        bugs: list[BaseException] = []
        self.calls.on_bug = bugs.append
        self.calls.observer = Mistakes(self.calls)
        with silenced():
            outcomes = self._repeat_history()
        self.calls.observer = _NewCalls(self.calls, self._on_result)
        self.calls.on_bug = lambda bug: self._report(traceback_of(bug))
        self._move_to(replace(present, now_ns=time.time_ns() + self.reads.skipped_ns))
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
        self.set_policy(policy_of(step.policy))

    def _repeat_history(self) -> list[str]:
        """Return the result of `_repeat` for each call."""
        description = self.calls.typed.description(self.in_force.versions.service)
        interface = msgspec.json.decode(description, type=Interface | None)
        outcomes = []
        for _, steps in groupby(self._history.steps, lambda step: (step.seq, step.time_ns)):
            batch = list(steps)
            first = batch[0]
            self._move_to(first)
            super().pass_time(seq=first.seq, time_ns=first.time_ns, now_ns=first.now_ns)
            outcomes += [self._repeat(step, step.operation, interface) for step in batch if step.operation is not None]
            self.finish_batch()
        return outcomes

    def _repeat(self, step: Step, operation: bytes, interface: Interface | None) -> str:
        """Run a call at its old offset, because later calls may use that as an id.  Return a line if it fails."""
        self._move_to(step)
        adapted, role = _for_new_code(operation, interface, self._renames)
        # The call was permitted when it was made, so it stays permitted if the operation now requires another role.
        self.set_policy(with_role(self.in_force.policy, step.client_name, role or USE_SERVICE))
        (result,), _ = self.apply_all(
            (adapted,),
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
        for line in sorted(self._renames):
            self._report(line)
        for line in failures[:_SHOWN_FAILURES_MAX]:
            self._report(f"no longer succeeds: {line}")
        calls = sum([step.operation is not None for step in self._history.steps])
        summary = f"loaded {type(self.calls.service).__name__}: {outcomes.count('')} of {calls} earlier calls succeed"
        if failures:
            summary += "; the others are tried again at each save, until you start with --reset"
        return summary


def _for_new_code(operation: bytes, interface: Interface | None, renames: set[str]) -> tuple[bytes, str | None]:
    """Encode a call again, because its arguments may have been added, removed, renamed or reordered.

    Return it with the role that it now requires.  A guessed rename is added to `renames` as a note for the author.
    """
    call = call_in(operation)
    if call is None or interface is None:
        return operation, None
    with suppress(ApplicationError):  # the service refuses it for the same reason
        signature = interface.signature(call.name)
        declared = signature.arguments
        known = signature.argument_names
        arguments = {known[name]: value for name, value in call.arguments.items() if name in known}
        removed = [name for name in call.arguments if name not in known]
        missing = [name for name in declared["required"] if name not in arguments]
        if len(removed) == len(missing) == 1:
            arguments[missing[0]] = call.arguments[removed[0]]
            renames.add(f"note: earlier calls of {call.name} now pass their `{removed[0]}` as `{missing[0]}`")
        roles = call.roles
        if roles is not None and signature.role is not None:
            roles = selection_of([*roles, signature.role])
        return for_user(interface.encode(call.name, arguments), call.user or None, roles), signature.role
    return operation, None
