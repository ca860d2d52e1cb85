"""The limit on the cost of one batch.  Execution enforces it, and the primary plans its batches with it.

Results depend on this module, so a change requires a new version of execution.
"""

from bft.protocol.cost import Tenant
from bft.protocol.rules.prices import SMALL


class BatchBudget:
    """Bounds the time that a batch takes, without letting one tenant crowd out another tenant's small request.

    Once the requests have cost `batch_cost_max`, each tenant may only use as much as one small request costs.  All
    requests without a session count as one tenant, None.
    """

    def __init__(self, batch_cost_max: int) -> None:
        self._left = batch_cost_max
        self._claimed: dict[Tenant | None, int] = {}
        self.is_spent = batch_cost_max <= 0

    def has_room(self, tenant: Tenant | None, cost: int) -> bool:
        """Return whether a request with this total cost would be executed in full."""
        return not self.is_spent or self._claimed.get(tenant, 0) + cost <= SMALL

    def admit(self, tenant: Tenant | None, declared: int) -> bool:
        """Return whether a request may be executed.  Its declared cost counts against its tenant either way."""
        claimed = self._claimed.get(tenant, 0) + declared
        self._claimed[tenant] = claimed
        return not self.is_spent or claimed <= SMALL

    def spend(self, tenant: Tenant | None, declared: int, surplus: int) -> None:
        """Count the full cost of an admitted request."""
        self._claimed[tenant] += surplus
        self._left -= declared + surplus
        self.is_spent = self._left <= 0
