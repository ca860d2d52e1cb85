"""The policy with which a new cluster begins.  It grants rights only to the identities that the founding creates."""

from collections.abc import Sequence
from typing import Final

from bft.common.config.cluster import KEY_VALUE
from bft.common.config.policy import closing_service
from bft.governance.policy import Policy, Rule
from bft.kv import prefix_end
from bft.protocol.contract.grants import ALL_TABLES, ROOT, USE_SERVICE
from bft.protocol.rules.limits import STORE_BYTES_MAX
from bft_crypto.names import prefix_of

FIRST_CLIENTS: Final = ("default", "admin")  # of every member
# The default quota of each member.  The store's limit also covers data that no quota does: a second entry for each key
# that expires, and 25 MB of leases.  A member can therefore use a little over twice its quota, which the share allows.
_QUOTA_BYTES: Final = 200 << 20
SHARE_BYTES: Final = 512 << 20


def owner_policy(member: str, service: str, store_bytes: int = STORE_BYTES_MAX) -> Policy:
    """Return the default policy of a cluster with a single member.

    In a service of your own, neither identity is root, because root includes every role that any release requires.
    """
    admin = f"{prefix_of(member)}admin"
    rules: list[Rule] = [("access-control",), ("read-journal", admin)]
    if store_bytes != STORE_BYTES_MAX:
        rules.append(("store-limit", store_bytes))
    if service == KEY_VALUE:
        roles = [ROOT]
    else:
        roles = ["all-keys", USE_SERVICE]
        rules += [("role", role) for role in (*roles, "table-reader")]
        rules += [
            ("permit", "all-keys", "readwrite", b"", None),
            ("read-table", "table-reader", ALL_TABLES),
            ("grant", admin, "table-reader"),
        ]
    rules += [("grant", prefix_of(member) + client, role) for client in FIRST_CLIENTS for role in roles]
    return Policy(rules)


def default_policy(members: Sequence[str], clients: Sequence[str] = FIRST_CLIENTS) -> Policy:
    """Return the default policy of a cluster with several members.

    The `clients` of each member get the keys under its name, and a quota prevents it from filling the store.
    """
    rules: list[Rule] = [("access-control",), ("store-limit", len(members) * SHARE_BYTES)]
    return Policy([*rules, *[rule for member in members for rule in default_rights(member, clients)]])


def default_rights(member: str, clients: Sequence[str] = FIRST_CLIENTS) -> list[Rule]:
    """Return the rules that the default policy contains for one member."""
    prefix = f"{member}/".encode()
    return [
        ("role", f"of-{member}"),
        ("permit", f"of-{member}", "readwrite", prefix, prefix_end(prefix)),
        *[("grant", prefix_of(member) + client, f"of-{member}") for client in clients],
        ("quota", prefix, _QUOTA_BYTES, None),
    ]


def first_policy(members: Sequence[str], service: str, chosen: Policy | None) -> Policy:
    """Return the founders' policy or the default one.  Either closes a service of your own to names without a role."""
    if chosen is None:
        chosen = owner_policy(members[0], service) if len(members) == 1 else default_policy(members)
    return chosen if service == KEY_VALUE else closing_service(chosen)
