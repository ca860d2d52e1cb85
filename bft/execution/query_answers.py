"""The answers to ordered queries, which are not part of the state or the journal.

A query may be nondeterministic without any write revealing it, for example if it returns ``list(a_set)``.  The state
therefore only records that the request was ordered.  Each replica computes the answer itself after the batch and signs
it separately from the batch's results.  If there is no time left for that, or the reply is lost, the client repeats the
request, and the replica answers from its state at that time, charging the client's tenant.
"""

from typing import Final

from bft.protocol.cost import Tenant
from bft.protocol.messages import Digest
from bft.protocol.parameters import Parameters
from bft.protocol.rules.limits import RESULT_BYTES_MAX
from bft.protocol.rules.prices import RESULT_BYTE_COST, SMALL

_SMALL_QUERY: Final = SMALL // 2  # the cost up to which the bound on delay holds
_REPEATS_MAX: Final = 8
_COUNTED_MAX: Final = 1024
_COUNT_BYTES: Final = 256


class QueryBudget:
    """Limits the time spent on the queries of one batch, without affecting the batch's other requests.

    The rule is the same as for operations: once the budget is spent, each tenant can still get a small query answered.
    """

    def __init__(self, batch_cost_max: int) -> None:
        self._left = _budget_of(batch_cost_max)
        self._spent: dict[Tenant, int] = {}

    @property
    def is_spent(self) -> bool:
        return self._left <= 0

    def admits(self, tenant: Tenant) -> bool:
        return not self.is_spent or self._spent.get(tenant, 0) < _SMALL_QUERY

    def keeps(self, result_bytes: int) -> bool:
        """Return whether a computed answer of this size may be kept in memory until the batch ends."""
        return not self.is_spent or result_bytes * RESULT_BYTE_COST <= _SMALL_QUERY

    def spend(self, tenant: Tenant, surplus: int) -> None:
        self._left -= surplus
        self._spent[tenant] = self._spent.get(tenant, 0) + surplus


class Repeats:
    """Counts how many times each recent query has been answered again.

    After a few repeats the client is told that the result is gone, which the replicas agree on even if their answers
    differ.  Otherwise the client would repeat such a request forever.
    """

    def __init__(self) -> None:
        self._counts: dict[Digest, int] = {}

    def allows_another(self, request_digest: Digest) -> bool:
        """Count a repeated query and return whether it should be answered."""
        count = self._counts.pop(request_digest, 0) + 1
        self._counts[request_digest] = count
        if len(self._counts) > _COUNTED_MAX:
            del self._counts[next(iter(self._counts))]
        return count <= _REPEATS_MAX


def _budget_of(batch_cost_max: int) -> int:
    return max(batch_cost_max // 4, SMALL)


def query_bytes_max(limits: Parameters, tenants: int) -> int:
    """Return the maximum memory used by one batch's answers and the repeat counters."""
    within_budget = _budget_of(limits.batch_cost_max) // RESULT_BYTE_COST + limits.result_bytes_max + RESULT_BYTES_MAX
    beyond = min(tenants, limits.batch_requests_max) * 2 * _SMALL_QUERY // RESULT_BYTE_COST
    return within_budget + beyond + _COUNTED_MAX * _COUNT_BYTES
