"""The exception raised when a simulated run violates a property."""

from __future__ import annotations


class Violation(Exception):
    """Raised when an invariant does not hold.  Records the event after which the check failed."""

    def __init__(self, what: str, *, event: int, now_ns: int) -> None:
        super().__init__(what, event, now_ns)
        self.what = what
        self.event = event
        self.now_ns = now_ns
        self.options = ""  # expanded
        self.replay = ""  # the command that reproduces the violation

    def __str__(self) -> str:
        lines = [f"{self.what} (event {self.event}, {self.now_ns / 1e9:.3f} s)"]
        if self.options:
            lines.append(self.options)
        if self.replay:
            lines.append(f"replay: {self.replay}")
        return "\n".join(lines)
