"""The time that a replica can spare for strangers, whose turns run between its rounds and cannot be interrupted."""

from typing import Final

from bft.protocol.parameters import MS

_WAIT_MAX_NS: Final = 20 * MS  # even if the process was stopped during a turn
_IDLE_MAX_NS: Final = 500 * MS


class Interruptions:
    """A replica's `bft.common.net.strangers.OtherWork`.  All times are nanoseconds on the monotonic clock."""

    def __init__(self) -> None:
        self._worked_ns = 0  # the end of the latest round or turn
        self._idle_ns = 0  # not used yet
        self._next_turn_ns = 0

    # --- for the strangers

    def wait_ns(self, now_ns: int) -> int:
        """Leave the rounds as much time as the last turn took, so that a message waits for only one turn."""
        return max(0, self._next_turn_ns - now_ns)

    def on_interrupted(self, began_ns: int, ended_ns: int) -> None:
        self.note_work(began_ns, ended_ns)
        self._next_turn_ns = ended_ns + min(ended_ns - began_ns, _WAIT_MAX_NS)

    def take_idle(self, wanted_ns: int) -> int:
        taken_ns = min(wanted_ns, self._idle_ns)
        self._idle_ns -= taken_ns
        return taken_ns

    # --- for the rounds

    def note_work(self, began_ns: int, ended_ns: int) -> None:
        self._idle_ns = min(self._idle_ns + began_ns - self._worked_ns, _IDLE_MAX_NS)
        self._worked_ns = ended_ns
