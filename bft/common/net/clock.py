"""The port through which the rounds and the connections read the time."""

from typing import Protocol


class Clock(Protocol):
    """The clock functions that the rounds use, as provided by the `time` module."""

    def monotonic_ns(self) -> int: ...

    def time_ns(self) -> int: ...

    def thread_time_ns(self) -> int: ...
