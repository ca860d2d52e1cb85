"""A `Script` that describes each batch in full: results, work, events, written keys and the root."""

from collections.abc import Callable
from hashlib import sha256
from typing import Any

from bft.execution.trace import Write
from bft.protocol.messages import Request, RequestKind
from bft.service import ReadContext, StateMachine
from tests.helpers.execution.script import Script

_SHOWN_MAX = 150  # characters


def abridged(data: bytes) -> str:
    """Return printable text that changes whenever any byte does."""
    text = repr(data)[2:-1].replace("\\'", "'")
    if len(text) <= _SHOWN_MAX:
        return text
    return f"{text[:_SHOWN_MAX]}... {sha256(data).hexdigest()[:12]}"


class Transcript(Script):
    def __init__(self, service: StateMachine, version: int, release: str = "") -> None:
        super().__init__(service, version, release)
        self.lines: list[str] = []
        self._work: list[int] = []  # of each call into the service in this batch
        self._written: list[Write] = []
        self.state.trace_writes(self._written)
        self.meter(service)

    def meter(self, service: StateMachine) -> None:
        for name in ("apply", "query", "on_due", "postpone_due", "end_batch"):
            if hasattr(service, name):
                setattr(service, name, self._metered(getattr(service, name)))

    def _metered(self, method: Callable[..., Any]) -> Callable[..., Any]:
        def metered(ctx: ReadContext, *arguments: Any) -> Any:
            try:
                return method(ctx, *arguments)
            finally:
                self._work.append(ctx.store.work)

        return metered

    def step(self, subject: str, *requests: Request, wait_s: float = 0.01) -> None:
        """Execute a batch.  The root covers all writes and events, which are listed to show where a difference is."""
        self._work.clear()
        self._written.clear()
        self.lines.append(f"{self.batch(subject, *requests, wait_s=wait_s)} surplus {self.surplus}")
        self.note("work", b" ".join([b"%d" % work for work in self._work]))
        self.note("results", b" ".join([each.removeprefix(b"\0") for o in self.outcomes for each in o.results]))
        self.note("writes", b" ".join([b"%s=%s" % (key[1:], value or b"") for key, (value, _) in self._written]))

    def send(self, subject: str, *operations: bytes, by: str = "ada", is_query: bool = False) -> None:
        """Execute all the operations, in as many requests as their budget requires."""
        kind = RequestKind.QUERY if is_query else RequestKind.APPLICATION
        while operations:
            self.step(subject, self.call(by, *operations, kind=kind))
            executed = len(self.outcomes[0].results)
            assert executed, f"{subject}: {self.outcomes[0].status!r}"
            operations = operations[executed:]

    def note(self, subject: str, data: bytes) -> None:
        if data:
            self.lines.append(f"    {subject}: {abridged(data)}".rstrip())
