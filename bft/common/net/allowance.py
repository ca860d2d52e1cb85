"""A fixed share of a replica's time, for a peer or for all strangers."""

from typing import Final

from bft.protocol.parameters import MS, SECOND
from bft.protocol.ration import Ration

SAVED_NS: Final = 12 * SECOND  # an idle party saves up its share of at most this long: enough for several view changes
THROTTLE_MAX_NS: Final = 500 * MS  # shorter than any timeout, even after an expensive NEW-VIEW


class Allowance(Ration):
    """A ration that limits a party to a fixed share of the replica's time.

    Work is measured in elapsed time rather than CPU time, so the share refers to the time that the replica really gets.
    """

    __slots__ = ()

    def __init__(self) -> None:
        super().__init__(SAVED_NS)

    def charge(self, took_ns: int, *, part: int, now_ns: int) -> None:
        """Charge `took_ns` of work to a party whose share of the time is 1 / `part`.  A refund is negative."""
        self.spend(part * min(took_ns, THROTTLE_MAX_NS), now_ns)
        self.allow_from(now_ns + THROTTLE_MAX_NS)
