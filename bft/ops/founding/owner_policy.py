"""The initial policy of a cluster with a single owner, which lets its administrator read the service's tables."""

from contextlib import suppress
from typing import Final

from bft.common.releases.importer import loaded
from bft.execution.governance.policy import Rule
from bft.ops.progress import Report
from bft.protocol.contract.grants import ALL_TABLES
from bft.protocol.contract.loader import ServiceNotFound
from bft.protocol.contract.state_machine import StateMachine
from bft.protocol.values.declarations import declarations_of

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


def owner_rules(service: str, report: Report) -> list[Rule]:
    """Return the rules for an installed service with tables, unless they would lock out its subscribers."""
    with suppress(ServiceNotFound), loaded(service) as code:  # the founding reports a service that cannot be loaded
        declared = declarations_of(code.cls, code.cls.version)
        if not declared["tables"]:
            return []
        if not declared["topics"] or code.cls.may_subscribe is not StateMachine.may_subscribe:
            return list(_RULES)
        report(
            "note: nobody may read the tables, because that requires access control, under which nobody could "
            f"subscribe; define `may_subscribe` in {code.cls.__name__} before you create the cluster"
        )
    return []
