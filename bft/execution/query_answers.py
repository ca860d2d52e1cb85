"""The answers to ordered queries, which from version 2 of execution on are not part of the state or the journal.

A query may be nondeterministic without any write showing it, as with ``list(a_set)``.  So the state records only that
the request was ordered.  Each replica computes the answer for itself, and signs it apart from the batch's results.
"""

from typing import Final

from bft.protocol import footprint
from bft.protocol.messages import Digest, Outcome
from bft.protocol.parameters import Parameters
from bft.rules.limits import RESULT_BYTES_MAX
from bft.rules.prices import RESULT_BYTE_COST, SMALL
from bft.scheduling.cost import Tenant

_KEPT_BYTES_MAX: Final = 256 << 10
_OVERHEAD_BYTES: Final = 1024  # of an answer in memory, besides its results
_REPEATS: Final = 3
_SMALL_QUERY: Final = SMALL // 2  # the cost up to which the bound on delay holds


def _budget_of(batch_cost_max: int) -> int:
    return max(batch_cost_max // 4, SMALL)


def query_bytes_max(limits: Parameters, tenants: int) -> int:
    """The most memory that the answers of one batch and the recent answers take."""
    within_budget = _budget_of(limits.batch_cost_max) // RESULT_BYTE_COST + limits.result_bytes_max + RESULT_BYTES_MAX
    beyond = min(tenants, limits.batch_requests_max) * 2 * _SMALL_QUERY // RESULT_BYTE_COST
    return within_budget + beyond + _KEPT_BYTES_MAX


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


class RecentAnswers:
    """The latest answers, for clients that have missed a reply.

    An answer is repeated only a few times.  After that the client learns that the result is gone, on which replicas
    agree even if their answers differ.  Otherwise the client would repeat such a request for ever.
    """

    def __init__(self) -> None:
        self._answers: dict[Digest, tuple[Outcome, int]] = {}  # by the request's digest, with the repeats left
        self._bytes = 0

    def add(self, answer: Outcome) -> None:
        if _size_of(answer) > _KEPT_BYTES_MAX or answer.request_digest in self._answers:
            return
        self._answers[answer.request_digest] = answer, _REPEATS
        self._bytes += _size_of(answer)
        while self._bytes > _KEPT_BYTES_MAX:
            self._remove(next(iter(self._answers)))

    def repeat(self, request_digest: Digest) -> Outcome | None:
        """Return the answer to the request, if it is still kept."""
        if request_digest not in self._answers:
            return None
        answer, repeats = self._answers[request_digest]
        self._answers[request_digest] = answer, repeats - 1
        if repeats == 1:
            self._remove(request_digest)
        return answer

    def clear(self) -> None:
        self._answers.clear()
        self._bytes = 0

    def _remove(self, request_digest: Digest) -> None:
        answer, _ = self._answers.pop(request_digest)
        self._bytes -= _size_of(answer)


def _size_of(answer: Outcome) -> int:
    return _OVERHEAD_BYTES + footprint.of_outcome(answer)
