"""The answers to ordered queries, which from version 2 of execution on are not part of the state or the journal.

A query may be nondeterministic without any write showing it, as with ``list(a_set)``.  So the state records only that
the request was ordered.  Each replica computes the answer for itself after the batch, and signs it apart from the
batch's results.  If the batch has no time left for that, or the reply is lost, the client repeats the request.  The
replica then answers from its state at that time, at the cost of the client's tenant.
"""

from typing import Final

from bft.protocol.messages import Digest
from bft.protocol.parameters import Parameters
from bft.rules.limits import RESULT_BYTES_MAX
from bft.rules.prices import RESULT_BYTE_COST, SMALL
from bft.scheduling.cost import Tenant

_SMALL_QUERY: Final = SMALL // 2  # the cost up to which the bound on delay holds
_REPEATS_MAX: Final = 8
_COUNTED_MAX: Final = 1024
_COUNT_BYTES: Final = 256


class QueryBudget:
    """Bounds the time that the queries of one batch take, without any effect on the batch's other requests.

    The rule is that of the operations: once the budget is spent, each tenant still gets an answer to a small query.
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
        """Whether an answer that was computed may stay in memory until the batch ends."""
        return not self.is_spent or result_bytes * RESULT_BYTE_COST <= _SMALL_QUERY

    def spend(self, tenant: Tenant, surplus: int) -> None:
        self._left -= surplus
        self._spent[tenant] = self._spent.get(tenant, 0) + surplus


class Repeats:
    """Counts how often the latest queries were answered again.

    After a few times the client is told that the result is gone, on which replicas agree even if their answers differ.
    Otherwise the client would repeat such a request for ever.
    """

    def __init__(self) -> None:
        self._counts: dict[Digest, int] = {}

    def allows_another(self, request_digest: Digest) -> bool:
        """Count a repetition, and return whether it gets an answer."""
        count = self._counts.pop(request_digest, 0) + 1
        self._counts[request_digest] = count
        if len(self._counts) > _COUNTED_MAX:
            del self._counts[next(iter(self._counts))]
        return count <= _REPEATS_MAX


def _budget_of(batch_cost_max: int) -> int:
    return max(batch_cost_max // 4, SMALL)


def query_bytes_max(limits: Parameters, tenants: int) -> int:
    """The most memory that the answers of one batch and the counts of repetitions take."""
    within_budget = _budget_of(limits.batch_cost_max) // RESULT_BYTE_COST + limits.result_bytes_max + RESULT_BYTES_MAX
    beyond = min(tenants, limits.batch_requests_max) * 2 * _SMALL_QUERY // RESULT_BYTE_COST
    return within_budget + beyond + _COUNTED_MAX * _COUNT_BYTES
