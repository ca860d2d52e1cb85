"""How much of a state to ask a peer for in one query."""

from dataclasses import dataclass


@dataclass(slots=True)
class Pace:
    """Tracks how fast a peer answers, to decide how much to ask it for.  A faulty peer affects only its own pace."""

    bytes_max: int = 0  # for the next query
    slowest_ns: int = 0  # the duration of the slowest recent answer
    _fastest_ns: int | None = None  # roughly the round-trip time

    def on_answer(self, size: int, took_ns: int, *, is_whole: bool, aim_ns: int, is_small: bool = False) -> None:
        """Size the next query so that its answer takes ``aim_ns`` plus two round trips.

        After a partial answer, the next query asks for no more than was received.  The answer to a
        small query measures the round trip again, because the route may have become slower.
        """
        if self._fastest_ns is None or took_ns < self._fastest_ns or is_small:
            self._fastest_ns = took_ns
        self.slowest_ns = max(took_ns, self.slowest_ns * 15 // 16)
        fitting = size * (aim_ns + 2 * self._fastest_ns) // max(took_ns, 1)
        self.bytes_max = fitting if is_whole else min(fitting, size)
