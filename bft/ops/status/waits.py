"""Determines from the replicas' reports whether requests wait longer than the request timeout, and for which tenants.

A wait is accepted only if f+1 replicas report one at least that long.  As a result, f faulty replicas can neither
invent nor hide a wait, and every tenant name that is shown comes from a correct replica.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from bft.ops.status.observation import Observation
from bft.protocol.parameters import MS, Parameters
from bft.protocol.quorum import Quorums


@dataclass(frozen=True, slots=True)
class Overdue:
    """Waits that are longer than the request timeout."""

    longest_ms: int
    # Sorted with the longest wait first.  May be empty, because each replica reports only a few tenants.
    tenants_ms: dict[str, int]


def request_timeout_ms(observations: Sequence[Observation], parameters: Parameters) -> int:
    """Return the request timeout in force, according to f+1 replicas.

    A replica that does not report a timeout is assumed to use the initial value.
    """
    claims = [o.status.request_timeout_ms or parameters.request_timeout_ns // MS for o in observations]
    return Quorums.of(parameters.n).vouched(claims)


def find_overdue(observations: Sequence[Observation], parameters: Parameters) -> Overdue | None:
    """Return the waits that exceed the request timeout, or None if at most f replicas report such a wait."""
    reports = [o.status.waits_ms for o in observations]
    quorums = Quorums.of(parameters.n)
    timeout_ms = request_timeout_ms(observations, parameters)
    longest_ms = quorums.vouched([max(report.values(), default=0) for report in reports])
    if longest_ms <= timeout_ms:
        return None
    waits_ms = {
        tenant: quorums.vouched([report.get(tenant, 0) for report in reports]) for tenant in set().union(*reports)
    }
    tenants = sorted(waits_ms, key=lambda tenant: (-waits_ms[tenant], tenant))
    return Overdue(longest_ms, {tenant: waits_ms[tenant] for tenant in tenants if waits_ms[tenant] > timeout_ms})
