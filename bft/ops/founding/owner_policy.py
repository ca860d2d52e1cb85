"""The initial policy of a cluster with a single owner, which lets its administrator read the service's tables."""

from contextlib import suppress
from typing import Final

from bft.common.releases.inspection import inspect_release
from bft.execution.governance.policy import Policy, Rule
from bft.ops.progress import Report
from bft.protocol.contract.grants import ALL_TABLES
from bft.protocol.contract.loader import ServiceNotFound, parts_of
from bft.protocol.rules.limits import STORE_BYTES_MAX

# Tables can be granted only under access control, so the other rules keep the rights that clients have without it.
_RULES: Final[list[Rule]] = [
    ("access-control",),
    ("role", "table-reader"),
    ("read-table", "table-reader", ALL_TABLES),
    ("grant", "admin", "table-reader"),
    ("role", "all-keys"),
    ("permit", "all-keys", "readwrite", b"", None),
    ("grant", "*", "all-keys"),
    ("read-journal", "admin"),
]


def owner_policy(service: str, store_bytes: int, report: Report) -> Policy:
    """Return the policy with which a single owner's cluster begins."""
    rules = _table_rules(service, report)
    if store_bytes != STORE_BYTES_MAX:
        rules.append(("store-limit", store_bytes))
    return Policy(rules)


def _table_rules(service: str, report: Report) -> list[Rule]:
    """Return the rules for an installed service with tables, unless they would lock out its subscribers."""
    with suppress(ServiceNotFound):  # the founding reports a service that cannot be loaded
        code = inspect_release(service)
        declared = code.declarations(code.version)
        if not declared["tables"]:
            return []
        if not declared["topics"] or code.defines_may_subscribe:
            return list(_RULES)
        report(
            "note: nobody may read the tables, because that requires access control, under which nobody could "
            f"subscribe; define `may_subscribe` in {parts_of(service)[1]} before you create the cluster"
        )
    return []
