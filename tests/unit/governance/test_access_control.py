"""Every replica enforces rights on every access path as docs/operating/rights.md describes.

Each request is executed by an original replica and by a second replica that received its state from the first.
"""

from collections.abc import Callable
from typing import Any

import pytest

from bft.execution.replicated_state import ReplicatedState
from bft.kv import (
    Compare,
    DeleteRange,
    Get,
    KeyValue,
    Put,
    Txn,
    encode_alarm,
    encode_cas,
    encode_compact,
    encode_delete,
    encode_delete_range,
    encode_events,
    encode_get,
    encode_import_begin,
    encode_lease_grant,
    encode_lease_keep_alive,
    encode_lease_new,
    encode_lease_revoke,
    encode_lease_status,
    encode_leases,
    encode_put,
    encode_range,
    encode_status,
    encode_txn,
    stored_key,
)
from bft.protocol.contract.results import NotOk, Ok, decode_result
from bft.protocol.contract.wording import SENTENCES
from bft.protocol.messages import RequestKind
from bft.protocol.rules.refusals import RefusalKind
from bft.service import Context, ReadStore, StateMachine
from bft_crypto.certificates import InvalidCertificate, verify_certificate
from tests.helpers.execution.consortium import GovernedCluster, certificate, code
from tests.unit.governance.rights import ENABLED, RULES, with_rights

NAMES = ("nobody", "reader", "writer", "owner", "neighbour", "revoked", "barred", "expired", "admin")


class Till(StateMachine):
    """A service that only clerks may use."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        ctx.store.put(b"touched", b"")
        ctx.require("clerk")
        return b"open"


def is_answered(
    cluster: GovernedCluster, name: str, question: Callable[[ReplicatedState, dict[str, Any]], bytes | bool]
) -> bool:
    """Return whether an unordered read succeeds. Like the client port, verify the certificate first."""
    try:
        found = verify_certificate(certificate(name), cluster.config.authorities, at_time_ns=cluster.now_ns)
    except InvalidCertificate:
        return False
    if cluster.executor.admin_commands.revocations.is_revoked(found.authority, found.serial):
        return False
    answer = question(cluster.state, {"client_name": name})
    assert cluster.twin is None or question(cluster.twin.state, {"client_name": name}) == answer
    return answer if isinstance(answer, bool) else isinstance(decode_result(answer), Ok)


@pytest.fixture(scope="module")
def cluster() -> GovernedCluster:
    cluster = with_rights(KeyValue)
    cluster.take_in()
    return cluster


@pytest.fixture(scope="module")
def till() -> GovernedCluster:
    till = with_rights(Till)
    till.take_in()
    return till


MINE = b"order/1"
LEASE, FREE = 77, 78  # a lease with a key under `order/`, and an unused lease ID
PUT = encode_put(MINE, b"v")
OVER_THE_EDGE = encode_range(b"order/", b"order1")
FORBIDDEN_PART = encode_txn([Compare.exists(MINE)], [Get(MINE)], [Put(b"salary", b"")])
ORDERED = {
    "put": PUT,
    "get": encode_get(MINE),
    "delete": encode_delete(MINE),
    "cas": encode_cas(MINE, b"v", b"w"),
    "range": encode_range(b"order/", b"order0"),
    "range over an edge": OVER_THE_EDGE,
    "txn": encode_txn([Compare.exists(MINE)], [Get(MINE)], [Put(MINE, b"")]),
    "txn with a forbidden key in the branch not taken": FORBIDDEN_PART,
    "txn that compares a forbidden key": encode_txn([Compare.exists(b"salary")], [Get(MINE)]),
    "txn that compares a range": encode_txn([Compare.exists(b"order/").as_prefix()]),
    "txn that compares a range over an edge": encode_txn([Compare.exists(b"order/").up_to(None)]),
    "txn with a forbidden key in a nested txn": encode_txn([], [Get(MINE)], [Txn([], [Put(b"salary", b"")])]),
    "txn that compares a forbidden key in a nested txn": encode_txn([], [Txn([Compare.exists(b"salary")])]),
    "status of a range": encode_status((b"order/", b"order0")),
    "status of a range over an edge": encode_status((b"order/", b"order1")),
    "clear an alarm": encode_alarm(1, is_set=False),
    "delete a range": encode_delete_range(b"order/", b"order0"),
    "delete a range over an edge": encode_delete_range(b"order/", b"order1"),
    "txn that deletes a range over an edge": encode_txn([], [], [DeleteRange(b"order/", b"order1")]),
    "grant a lease": encode_lease_grant(FREE, 60),
    "renew a lease": encode_lease_keep_alive(LEASE),
    "put with a lease": encode_put(MINE, b"v", lease=LEASE),
    "revoke a lease": encode_lease_revoke(LEASE),
    "ask for a lease": encode_lease_status(LEASE),
    "list all leases": encode_leases(),
    "compact": encode_compact(1),
}
UNORDERED: dict[str, Callable[[ReplicatedState, dict[str, Any]], bytes | bool]] = {
    "watch": lambda state, who: state.reads.poll(encode_events(1, b"order/", b"order0"), client=b"", **who).answer,
    "watch with the values before": lambda state, who: (
        state.reads.poll(encode_events(1, b"order/", b"order0", previous=True), client=b"", **who).answer
    ),
    "watch over an edge": lambda state, who: state.reads.poll(encode_events(1, b"order/"), client=b"", **who).answer,
    "fast read": lambda state, who: state.reads.query(encode_get(MINE), client=b"", **who),
    "fast read over an edge": lambda state, who: state.reads.query(OVER_THE_EDGE, client=b"", **who),
    "fast read of a lease": lambda state, who: state.reads.query(encode_lease_status(LEASE), client=b"", **who),
    "prove": lambda state, who: state.reads.provable(stored_key(MINE), **who),
    "backup": lambda state, who: state.reads.may_read_all_state(**who),
}
READS = {
    *("get", "range", "txn that compares a range", "status of a range", "ask for a lease"),
    *("watch", "watch with the values before", "fast read", "fast read of a lease"),
}
WRITES = {"put", "delete", "delete a range", "grant a lease", "compact"}  # the existing lease is the administrator's
ALLOWED = {
    "nobody": set(),
    "reader": READS,
    "writer": WRITES,
    "owner": {*READS, *WRITES, "cas", "txn", "own service"},
    "neighbour": {"grant a lease", "compact"},
    "revoked": set(),
    "barred": set(),
    "expired": set(),
    "admin": {*ORDERED, *UNORDERED, "own service", "audit trail"},
}


@pytest.mark.parametrize("way", [*ORDERED, *UNORDERED, "own service", "audit trail"])
@pytest.mark.parametrize("name", NAMES)
def test_every_access_path_is_open_only_to_authorized_clients(
    cluster: GovernedCluster, till: GovernedCluster, name: str, way: str
) -> None:
    asked = till if way == "own service" else cluster
    if way in UNORDERED:
        assert is_answered(asked, name, UNORDERED[way]) == (way in ALLOWED[name])
        return
    if asked is cluster:
        for lease in (LEASE, FREE):
            cluster.call("admin", encode_lease_revoke(lease))
        for operation in (encode_lease_grant(LEASE, 60), encode_put(b"order/leased", b"", lease=LEASE), PUT):
            assert isinstance(cluster.call("admin", operation), Ok)
    before = dict(asked.state._store.application.range())
    kind = RequestKind.AUDIT if way == "audit trail" else RequestKind.APPLICATION
    result = asked.call(name, ORDERED.get(way, b"open"), kind=kind)
    assert isinstance(result, Ok) == (way in ALLOWED[name]), result
    if isinstance(result, NotOk):
        assert result.code == ("UNKNOWN_SESSION" if name in ("barred", "expired") else "permission_denied")
        assert dict(asked.state._store.application.range()) == before


def test_a_waiting_watch_ends_when_its_permission_is_revoked() -> None:
    cluster = with_rights(KeyValue)
    waiting = encode_events(10**6, b"order/", b"order0")
    assert cluster.state.reads.poll(waiting, client=b"", client_name="reader").quiet is not None
    cluster.change_policy(removed=[("grant", "reader", "read")])
    cluster.call("admin", PUT)
    answer, quiet = cluster.state.reads.poll(waiting, client=b"", client_name="reader")
    assert (code(decode_result(answer)), quiet) == ("permission_denied", None)


def test_a_refusal_names_the_right_that_is_missing(cluster: GovernedCluster) -> None:
    """This also holds for ranges, and the message stays within the length limit for errors."""
    for operation, missing in (
        (encode_put(MINE, b""), "write 'order/1'"),
        (encode_get(b"\xffx"), "read '\\xffx'"),
        (encode_range(b"a"), "read 'a' and all keys after it"),
        (encode_range(), "read all keys"),
        (encode_range(b"pay/", b"pay0"), "read all keys that begin with 'pay/'"),
        (encode_range(b"a", b"pay0"), "read the keys from 'a' to 'pay0'"),
        (encode_range(b"", b"a"), "read the keys from '' to 'a'"),
    ):
        refusal = cluster.call("nobody", operation)
        assert isinstance(refusal, NotOk)
        assert refusal.code == "permission_denied"
        assert refusal.message.startswith(f"nobody is not allowed to {missing}; to allow it, run `bft policy grant ")
    (long,) = [cluster.call("nobody", encode_get(b"\0" * 2048))]
    assert isinstance(long, NotOk)
    sentence, _, _ = long.message.partition("; to allow it")
    assert sentence.endswith("...")
    assert len(sentence) <= 256


def test_bulk_puts_are_authorized_one_by_one(cluster: GovernedCluster) -> None:
    puts = [encode_put(key, b"v") for key in (MINE, b"order/2", b"salary", b"order/3")]
    results = [decode_result(result) for result in cluster.order("writer", *puts).results]
    assert [isinstance(result, Ok) for result in results] == [True, True, False, True]


def test_a_lease_with_keys_belongs_to_the_client_that_created_it(cluster: GovernedCluster) -> None:
    """Another client's key in the lease would prevent the holder from renewing it."""
    assert isinstance(cluster.call("neighbour", encode_lease_grant(7, 60)), Ok)
    assert isinstance(cluster.call("neighbour", encode_put(b"orders/lock", b"", lease=7)), Ok)
    put = encode_put(MINE, b"", lease=7)
    for refused in (
        put,
        encode_txn([], [], [Put(MINE, b"", lease=7)]),
        encode_txn([], [Txn([], [], [Put(MINE, b"", lease=7)])]),
        encode_lease_keep_alive(7),
        encode_lease_revoke(7),
        encode_lease_status(7),
    ):
        assert code(cluster.call("owner", refused)) == "permission_denied"
    for allowed in (encode_lease_status(7), encode_lease_keep_alive(7), encode_lease_revoke(7)):
        assert code(cluster.call("neighbour", allowed)) == ""


def test_a_lease_without_keys_belongs_to_the_client_that_created_it(cluster: GovernedCluster) -> None:
    """Otherwise another client could attach a key, prevent the holder from renewing, and so end the lease early."""
    assert code(cluster.call("owner", encode_lease_grant(8, 60))) == ""
    for refused in (
        encode_put(b"orders/mine", b"", lease=8),
        encode_lease_keep_alive(8),
        encode_lease_revoke(8),
        encode_lease_status(8),
    ):
        assert code(cluster.call("neighbour", refused)) == "permission_denied"
    for allowed in (encode_lease_keep_alive(8), encode_lease_status(8), encode_put(b"order/9", b"", lease=8)):
        assert code(cluster.call("owner", allowed)) == ""
    assert code(cluster.call("admin", encode_lease_revoke(8))) == ""
    assert code(cluster.call("owner", encode_lease_keep_alive(8))) == "no_lease"


def test_a_denied_lease_operation_does_not_reveal_the_keys_of_the_lease(cluster: GovernedCluster) -> None:
    cluster.call("neighbour", encode_lease_grant(9, 60))
    cluster.call("neighbour", encode_put(b"orders/secret", b"", lease=9))
    for operation in (encode_lease_status(9), encode_put(MINE, b"", lease=9)):
        refusal = cluster.call("owner", operation)
        assert isinstance(refusal, NotOk)
        assert "secret" not in refusal.message


def test_store_wide_operations_require_permission_on_all_keys(cluster: GovernedCluster) -> None:
    for operation in (encode_import_begin(1), encode_leases(), encode_delete_range(b"order/"), encode_range(b"order/")):
        assert code(cluster.call("owner", operation)) == "permission_denied"
    assert code(cluster.call("reader", encode_lease_grant(8, 60))) == "permission_denied"
    assert code(cluster.call("reader", encode_lease_new(60))) == "permission_denied"
    assert code(cluster.call("owner", encode_txn([Compare.exists(b"order/").up_to(None)]))) == "permission_denied"
    assert code(cluster.call("owner", encode_delete_range(b"order/x", b"order/y"))) == ""


@pytest.mark.parametrize("way", ["restart or state transfer", "restore"])
def test_permissions_survive_a_restart_and_a_restore(way: str) -> None:
    cluster = with_rights(KeyValue)
    cluster.restart(from_backup=way == "restore")
    assert [code(cluster.call(name, PUT)) for name in ("owner", "reader")] == ["", "permission_denied"]
    cluster.change_policy(removed=[ENABLED])
    assert code(cluster.call("reader", PUT)) == ""


def test_until_access_control_is_enabled_nobody_is_refused() -> None:
    cluster = GovernedCluster.of_one()
    cluster.change_policy(*RULES[:-1])
    assert code(cluster.call("nobody", OVER_THE_EDGE)) == ""
    assert is_answered(cluster, "nobody", UNORDERED["prove"])


def test_role_checks_fail_while_access_control_is_disabled() -> None:
    """Otherwise a forgotten `access_control = true` would open everything that a service protects by a role."""
    till = GovernedCluster.of_one(Till)
    till.change_policy(*RULES[:-1])
    assert till.call("owner", b"open") == NotOk(
        "permission_denied", SENTENCES[RefusalKind.ROLES_DISABLED].format(role="clerk")
    )


class Inspector(StateMachine):
    """Records whether two clients may write an order each time its timer fires."""

    def __init__(self) -> None:
        self.seen: list[object] = []

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        return b""

    def due_ns(self, store: ReadStore) -> int:
        return 0

    def on_due(self, ctx: Context) -> None:
        self.seen = [
            grants and grants.may("write", MINE, MINE + b"\0") for grants in map(ctx.grants_of, ("owner", "reader"))
        ]


def test_a_timer_sees_the_current_permissions_of_any_client() -> None:
    service = Inspector()
    cluster = with_rights(lambda: service)
    cluster.call("admin", b"")
    assert service.seen == [True, False]
    cluster.change_policy(removed=[ENABLED])
    cluster.call("admin", b"")
    assert service.seen == [None, None]
