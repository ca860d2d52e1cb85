"""Deciding where a request ends, so that its results and its work are bounded."""

from collections.abc import Iterable
from typing import Final

from bft.protocol.rules.limits import OPERATION_WORK_MAX
from bft.protocol.rules.prices import Prices


class RequestBudget:
    """Tracks how much of a request's budget is left.

    Each operation uses up the length of its result or its cost, whichever is greater.  The last one may overdraw.

    The budget stretches to cover several times its amount in cost, so that a full bundle of ordinary calls fits in one
    request.  The extra cost is deducted from the work limit of the following operations, so a request never costs more
    than the budget plus one operation.

    If `work_max` is given, in units of cost, it is a stricter limit on each operation and each result, and the budget
    is not stretched.
    """

    __slots__ = ("_amount", "_prices", "_stretch", "_work_max", "cost", "left", "operation_work_max")

    def __init__(self, prices: Prices, amount: int, work_max: int | None = None) -> None:
        self._prices: Final = prices
        self._amount: Final = amount
        self._work_max: Final = work_max
        self._stretch: Final = prices.budget_stretch if work_max is None else 1
        self.left = amount  # in bytes of results; the request ends when nothing is left
        self.cost = 0  # so far, without the operations' free work
        # The limit of the next operation, in units of work.
        self.operation_work_max = OPERATION_WORK_MAX if work_max is None else work_max * prices.work_per_cost_unit

    def spend(self, work: int, operations: Iterable[bytes], result_bytes: int) -> None:
        """Charge the budget for one operation, or for several that were executed together."""
        cost = self._prices.cost_of(work, operations)
        self.cost += cost
        stretched = cost // self._stretch
        self.left -= stretched if stretched > result_bytes else result_bytes  # noqa: FURB136 - `max` is slow
        if self.cost > self._amount:
            self.operation_work_max = OPERATION_WORK_MAX - (self.cost - self._amount) * self._prices.work_per_cost_unit

    def postpone_if_too_much(self, work: int, result: bytes) -> bool:
        """Return whether an operation must be undone because it exceeded a limit that a later request may not have."""
        if self._work_max is not None:
            return work > self.operation_work_max or len(result) > self._work_max
        if self.cost <= self._amount or work <= self.operation_work_max:
            return False
        self.cost += max(0, self.operation_work_max) // self._prices.work_per_cost_unit
        return True
