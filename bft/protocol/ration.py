"""A limit on how often something may happen, which allows a burst after a quiet time."""

from typing import Final

_LONG_AGO_NS: Final = -(1 << 62)


class Ration:
    """A leaky bucket (virtual scheduling, ITU-T I.371).  It begins full, and all times are monotonic.

    Every use has a price, which is the time that the ration needs to earn it back.  An unused ration saves up at most
    `saved_ns`.  A use is allowed whenever the ration is not in debt, so the last one of a burst may overdraw it.

    Example: with a price of 5 s and 10 s saved, three uses are allowed at once, and then one every 5 s.
    """

    __slots__ = ("allowed_from_ns", "saved_ns")

    def __init__(self, saved_ns: int) -> None:
        self.saved_ns = saved_ns
        self.allowed_from_ns = _LONG_AGO_NS  # when the debt is paid

    @property
    def full_from_ns(self) -> int:
        """When the ration has saved up all that it can, unless it is used again."""
        return self.allowed_from_ns + self.saved_ns

    def wait_ns(self, now_ns: int) -> int:
        """Return how long the next use has to wait, or 0 if it is allowed now."""
        return max(0, self.allowed_from_ns - now_ns)

    def spend(self, price_ns: int, now_ns: int) -> None:
        """Charge a use, whether or not it was allowed."""
        self.allowed_from_ns = max(self.allowed_from_ns, now_ns - self.saved_ns) + price_ns

    def allow_from(self, at_ns: int) -> None:
        """Forgive the debt that would remain at `at_ns`."""
        self.allowed_from_ns = min(self.allowed_from_ns, at_ns)

    def refill(self, now_ns: int) -> None:
        """Make the ration full."""
        self.allowed_from_ns = now_ns - self.saved_ns
