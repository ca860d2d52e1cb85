"""Warnings that repeat: logged once, and again when the problem changes or lasts."""

import time
from dataclasses import dataclass
from typing import Final

import structlog

REPEAT_S: Final = 30.0
CHANGES_MAX: Final = 8  # in that time: an attacker that fails in ever new ways does not fill the disk
SUBJECTS_MAX: Final = 64  # in that time; further subjects count as one


@dataclass(slots=True)
class _LastWarning:
    """The last warning about a subject."""

    text: str
    at: float
    since: float  # when `changes` was last reset
    changes: int = 0


class WarningLog:
    """The last warning about each subject.  Bounded, because a subject can be the address of a stranger."""

    def __init__(self) -> None:
        self._log = structlog.get_logger()
        self._last: dict[str, _LastWarning] = {}

    def warn(self, subject: str, event: str, **details: object) -> None:
        """Log a warning about `subject`, unless the warning is a repetition or the subject had many warnings lately."""
        text = f"{event} {details}"
        now = time.monotonic()
        if subject not in self._last and len(self._last) >= SUBJECTS_MAX:
            self._last = {each: last for each, last in self._last.items() if now - last.at < REPEAT_S}
            subject = subject if len(self._last) < SUBJECTS_MAX else ""
        last = self._last.setdefault(subject, _LastWarning("", 0.0, now))
        if now - last.since >= REPEAT_S:
            last.since = now
            last.changes = 0
        if last.changes >= CHANGES_MAX or (last.text == text and now - last.at < REPEAT_S):
            return
        last.text = text
        last.at = now
        last.changes += 1
        self._log.warning(event, **details)

    def resolve(self, subject: str) -> None:
        """The problem is over: log the next warning about `subject` at once."""
        self._last.pop(subject, None)
