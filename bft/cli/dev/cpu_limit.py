"""Interrupts a call that does not end, because `bft dev` could otherwise never load the corrected code."""

import signal
import sys
from types import FrameType
from typing import Final

from bft.execution.activity import Activity
from bft.protocol.contract.authorship import Origin, origin_of

_CALL_S: Final = 5.0  # of CPU time, so that a breakpoint can last for any time
_RETRY_S: Final = 0.01


class EndlessCall(BaseException):
    """Raised inside the service.  `except Exception` does not catch it."""


def limit_cpu_time(activity: Activity | None) -> None:
    """Start the limit for an activity of the service, or end it for None.  Use it as `ServiceCalls.on_activity`."""
    signal.signal(signal.SIGVTALRM, _interrupt)
    signal.setitimer(signal.ITIMER_VIRTUAL, 0 if activity is None else _CALL_S, _RETRY_S)


def _interrupt(_number: int, frame: FrameType | None) -> None:
    sys.setprofile(None)  # otherwise nearly every signal would arrive in the check for nondeterminism
    if frame is not None and origin_of(frame.f_code.co_filename) is Origin.AUTHOR:  # never halfway through the store
        limit_cpu_time(None)
        raise EndlessCall(f"interrupted after {_CALL_S:g} s of CPU time, because it would stop a real cluster")
