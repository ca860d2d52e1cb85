"""Set up a state in which access control is enabled."""

from collections.abc import Callable

from bft.governance.policy import Rule
from bft.kv import (
    KeyValue,
    encode_put,
)
from bft.protocol.contract.results import Ok
from bft.protocol.messages import RequestKind
from bft.service import StateMachine
from tests.helpers.execution.consortium import GovernedCluster, code, revocations, serial_of

ENABLED = ("access-control",)
RULES: tuple[Rule, ...] = (
    *[("role", role) for role in ("read", "write", "clerk", "other")],
    ("permit", "read", "read", b"order/", b"order0"),
    ("grant", "reader", "read"),
    ("permit", "write", "write", b"order/", b"order0"),
    ("grant", "writer", "write"),
    ("permit", "clerk", "readwrite", b"order/m", b"order0"),  # one range, split into two adjacent permissions
    ("permit", "clerk", "readwrite", b"order/", b"order/m"),
    *[("grant", name, "clerk") for name in ("owner", "expired", "revoked", "barred")],
    ("permit", "other", "readwrite", b"orders", b"ordert"),  # on both sides of the requested keys
    ("permit", "other", "readwrite", b"a", b"b"),
    ("grant", "neighbour", "other"),
    ("grant", "admin", "root"),
    ENABLED,
)


def with_rights(service: Callable[[], StateMachine]) -> GovernedCluster:
    """`revoked` has lost its role, and `barred` its certificate."""
    cluster = GovernedCluster.of_one(service)
    if service is KeyValue:
        for key in (b"order/1", b"orders", b"salary"):
            assert isinstance(cluster.call("nobody", encode_put(key, b"v")), Ok)
    cluster.register("barred")
    cluster.change_policy(*RULES)
    cluster.change_policy(removed=[("grant", "revoked", "clerk")])
    assert not code(cluster.call("admin", revocations("owner", 1, [serial_of("barred")]), kind=RequestKind.REVOKE))
    return cluster
