"""Rights are refused or granted as docs/rights.md says, alike at every replica, on every way to the data.

Each request is executed by a replica that was there from the beginning, and by one that got its state from that one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.governance.access_control import AccessControl, encode_access_command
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
from bft.node.identity import CertificateAdmission
from bft.protocol.messages import Batch, Outcome, ReplyStatus, Request, RequestKind
from bft.protocol.parameters import Parameters
from bft.service import Context, OperationRefused, ReadStore, StateMachine
from bft.service.results import Error, Ok, decode_result
from bft.sim.symbolic import ClientSigner, Registry
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Certificate, InvalidCertificate, der_of_pem, verify_certificate
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import Domain
from tests.checkpoints import blocks_at, restored_blocks

CLUSTER = "test-0badcafe"
DAY_NS = 86_400 * 10**9
CHECKPOINT = 50
NAMES = ("nobody", "reader", "writer", "owner", "neighbour", "revoked", "barred", "expired", "admin")
KEYS = {name: PrivateKey(name.encode().ljust(32)) for name in NAMES}
COMMANDS = (
    ("add-role", "read"),
    ("grant-permission", "read", "read", b"order/", b"order0"),
    ("grant-role", "reader", "read"),
    ("add-role", "write"),
    ("grant-permission", "write", "write", b"order/", b"order0"),
    ("grant-role", "writer", "write"),
    ("add-role", "clerk"),  # one range in two permissions that touch
    ("grant-permission", "clerk", "readwrite", b"order/m", b"order0"),
    ("grant-permission", "clerk", "readwrite", b"order/", b"order/m"),
    ("grant-role", "owner", "clerk"),
    ("grant-role", "expired", "clerk"),
    ("grant-role", "revoked", "clerk"),
    ("grant-role", "barred", "clerk"),
    ("add-role", "other"),
    ("grant-permission", "other", "readwrite", b"orders", b"ordert"),  # both sides of the keys that are asked for
    ("grant-permission", "other", "readwrite", b"a", b"b"),
    ("grant-role", "neighbour", "other"),
    ("grant-role", "admin", "root"),
    ("enable",),
    ("revoke-role", "revoked", "clerk"),
)


class Till(StateMachine):
    """A service that only clerks may use."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        ctx.store.put(b"touched", b"")
        ctx.require("clerk")
        return b"open"


class Cluster:
    """One replica's state and execution, and the clients' certificates.

    That of `expired` is over, and `bar` revokes that of `barred`.
    """

    def __init__(
        self, authority: CertificateAuthority, service: StateMachine, state: ReplicatedState | None = None
    ) -> None:
        self._ca = authority.der
        self.certificates = {
            name: der_of_pem(
                (authority.issue_admin if name == "admin" else authority.issue_client)(
                    name, KEYS[name].public, days=1 if name == "expired" else 100
                )
            )
            for name in NAMES
        }
        self.now_ns = int(authority.certificate.not_valid_before_utc.timestamp()) * 10**9 + 2 * DAY_NS
        self.state = state or ReplicatedState(service)
        self._admission = CertificateAdmission(Domain(CLUSTER, 0), self._ca)
        self._execution = BatchExecutor(Parameters(n=4), self._admission, self.state)
        self._later: tuple[ReplicatedState, BatchExecutor] | None = None
        if state is not None:
            self._execution.adopt(CHECKPOINT)
            self.now_ns += 10**9  # the clients register anew
        self.sessions: dict[str, int] = {}
        self._numbers: Counter[str] = Counter()  # of the requests in each session
        for name in NAMES:
            outcome = self.order(name, self.certificates[name], kind=RequestKind.REGISTER)
            if outcome.status is ReplyStatus.EXECUTED:
                self.sessions[name] = int.from_bytes(outcome.results[0], "big")

    def order(self, name: str, *operations: bytes, kind: RequestKind = RequestKind.APPLICATION) -> Outcome:
        """The outcome of a request in a batch of its own."""
        is_first = kind is RequestKind.REGISTER
        client = KEYS[name].public.raw
        self._numbers[name] += not is_first
        number = self.now_ns if is_first else self._numbers[name]
        request = Request(client, 0 if is_first else self.sessions.get(name, 7), number, 0, kind, operations)
        batch = Batch(self.now_ns, (ClientSigner(Registry(4), client).sign(request),))
        (outcome,) = self._execution.execute(batch).outcomes
        if self._later is not None:
            _, execution = self._later
            assert execution.execute(batch).outcomes == (outcome,)
        return outcome

    def take_in(self, service: StateMachine) -> None:
        """Another replica gets the state of the first one, and executes what comes."""
        root, seq = self._execution.checkpoint(), self._execution.last_executed
        state = ReplicatedState(service)
        assert state.restore(seq, blocks_at(self.state, seq)) == root
        self._later = state, BatchExecutor(Parameters(n=4), self._admission, state)
        self._later[1].adopt(seq)

    def bar(self, authority: CertificateAuthority) -> None:
        serial = Certificate.from_der(self.certificates["barred"]).serial
        assert isinstance(self.call("admin", authority.revoke([serial]).der, kind=RequestKind.REVOKE), Ok)

    def call(self, name: str, *operations: bytes, kind: RequestKind = RequestKind.APPLICATION) -> Ok | Error:
        outcome = self.order(name, *operations, kind=kind)
        return Error(outcome.status.name, "") if not outcome.results else decode_result(outcome.results[-1])

    def change(self, name: str, *words: str | bytes | None) -> Ok | Error:
        return self.call(name, encode_access_command(*words), kind=RequestKind.RIGHTS)

    def ask(self, name: str, question: Callable[[ReplicatedState, dict[str, Any]], bytes | bool]) -> bool:
        """Whether a question that is not ordered is answered.

        The clients' port verifies the certificate first, and whether it is revoked.
        """
        try:
            found = verify_certificate(self.certificates[name], self._ca, cluster=CLUSTER, at_time_ns=self.now_ns)
        except InvalidCertificate:
            return False
        if found.serial in self._execution.admin_commands.revocations.serials:
            return False
        answer = question(self.state, {"client_name": name})
        if self._later is not None:
            assert question(self._later[0], {"client_name": name}) == answer
        return answer if isinstance(answer, bool) else isinstance(decode_result(answer), Ok)

    def checkpoint(self) -> list[bytes]:
        """The blocks of the state at `CHECKPOINT`."""
        while self._execution.last_executed < CHECKPOINT:
            self.order("nobody", b"")
        self._execution.checkpoint()
        return blocks_at(self.state, CHECKPOINT)


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> CertificateAuthority:
    return CertificateAuthority.create(tmp_path_factory.mktemp("ca"), CLUSTER)


def with_rights(authority: CertificateAuthority, service: StateMachine) -> Cluster:
    cluster = Cluster(authority, service)
    if isinstance(service, KeyValue):
        for key in (b"order/1", b"orders", b"salary"):
            assert isinstance(cluster.call("nobody", encode_put(key, b"v")), Ok)
    for command in COMMANDS:
        assert cluster.change("admin", *command) == Ok(b"")
    cluster.bar(authority)
    return cluster


@pytest.fixture(scope="module")
def cluster(authority: CertificateAuthority) -> Cluster:
    cluster = with_rights(authority, KeyValue())
    cluster.take_in(KeyValue())
    return cluster


@pytest.fixture(scope="module")
def till(authority: CertificateAuthority) -> Cluster:
    till = with_rights(authority, Till())
    till.take_in(Till())
    return till


MINE = b"order/1"
LEASE, FREE = 77, 78  # one with a key below `order/`, and none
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
    "watch": lambda state, who: state.poll(encode_events(1, b"order/", b"order0"), client=b"", **who).answer,
    "watch with the values before": lambda state, who: (
        state.poll(encode_events(1, b"order/", b"order0", previous=True), client=b"", **who).answer
    ),
    "watch over an edge": lambda state, who: state.poll(encode_events(1, b"order/"), client=b"", **who).answer,
    "fast read": lambda state, who: state.query(encode_get(MINE), client=b"", **who),
    "fast read over an edge": lambda state, who: state.query(OVER_THE_EDGE, client=b"", **who),
    "fast read of a lease": lambda state, who: state.query(encode_lease_status(LEASE), client=b"", **who),
    "prove": lambda state, who: state.provable(stored_key(MINE), **who),
    "backup": lambda state, who: state.may_read_all_state(**who),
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
def test_each_way_to_the_data_is_open_to_those_with_the_right_alone(
    cluster: Cluster, till: Cluster, name: str, way: str
) -> None:
    asked = till if way == "own service" else cluster
    if way in UNORDERED:
        assert asked.ask(name, UNORDERED[way]) == (way in ALLOWED[name])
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
    if isinstance(result, Error):
        assert result.code == ("UNKNOWN_SESSION" if name in ("barred", "expired") else "permission_denied")
        assert dict(asked.state._store.application.range()) == before


def test_a_watch_that_waits_ends_when_its_right_is_taken(authority: CertificateAuthority) -> None:
    cluster = with_rights(authority, KeyValue())
    waiting = cluster.state.poll(encode_events(10**6, b"order/", b"order0"), client=b"", client_name="reader").later
    assert waiting is not None
    cluster.change("admin", "revoke-role", "reader", "read")
    cluster.call("admin", PUT)
    answer, later = cluster.state.poll(waiting, client=b"", client_name="reader")
    assert (code(decode_result(answer)), later) == ("permission_denied", None)


def test_a_refusal_names_the_right_that_is_missing(cluster: Cluster) -> None:
    """For a range too, and no longer than an error may be."""
    for operation, missing in (
        (encode_put(MINE, b""), "write 'order/1'"),
        (encode_get(b"\xffx"), "read '\\xffx'"),
        (encode_range(b"a"), "read 'a' and all keys after it"),
        (encode_range(), "read all keys"),
        (encode_range(b"pay/", b"pay0"), "read all keys that begin with 'pay/'"),
        (encode_range(b"a", b"pay0"), "read the keys from 'a' to 'pay0'"),
        (encode_range(b"", b"a"), "read the keys from '' to 'a'"),
    ):
        assert cluster.call("nobody", operation) == Error("permission_denied", f"nobody has no right to {missing}")
    (long,) = [cluster.call("nobody", encode_get(b"\0" * 2048))]
    assert isinstance(long, Error)
    assert long.message.endswith("\\x00'...") or len(long.message) == 256


def test_puts_that_are_executed_together_are_judged_one_by_one(cluster: Cluster) -> None:
    puts = [encode_put(key, b"v") for key in (MINE, b"order/2", b"salary", b"order/3")]
    results = [decode_result(result) for result in cluster.order("writer", *puts).results]
    assert [isinstance(result, Ok) for result in results] == [True, True, False, True]


def test_a_lease_with_keys_belongs_to_the_client_that_began_it(cluster: Cluster) -> None:
    """A key of somebody else in the lease would keep its holder from renewing it."""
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


def test_a_lease_without_keys_belongs_to_the_client_that_began_it(cluster: Cluster) -> None:
    """A stranger who put a key there could keep its holder from renewing it, and so end it early."""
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


def test_a_refused_lease_does_not_tell_which_keys_it_has(cluster: Cluster) -> None:
    cluster.call("neighbour", encode_lease_grant(9, 60))
    cluster.call("neighbour", encode_put(b"orders/secret", b"", lease=9))
    for operation in (encode_lease_status(9), encode_put(MINE, b"", lease=9)):
        refusal = cluster.call("owner", operation)
        assert isinstance(refusal, Error)
        assert "secret" not in refusal.message


def test_what_touches_everybody_takes_the_right_on_everything(cluster: Cluster) -> None:
    for operation in (encode_import_begin(1), encode_leases(), encode_delete_range(b"order/"), encode_range(b"order/")):
        assert code(cluster.call("owner", operation)) == "permission_denied"
    assert code(cluster.call("reader", encode_lease_grant(8, 60))) == "permission_denied"
    assert code(cluster.call("reader", encode_lease_new(60))) == "permission_denied"
    assert code(cluster.call("owner", encode_txn([Compare.exists(b"order/").up_to(None)]))) == "permission_denied"
    assert code(cluster.call("owner", encode_delete_range(b"order/x", b"order/y"))) == ""


@pytest.mark.parametrize("way", ["restart or state transfer", "restore"])
def test_rights_outlive_the_replicas(authority: CertificateAuthority, way: str) -> None:
    old = with_rights(authority, KeyValue())
    blocks = old.checkpoint()
    if way == "restore":
        blocks = restored_blocks(blocks, now_ns=old.now_ns)
    state = ReplicatedState(KeyValue())
    state.restore(CHECKPOINT, blocks)
    new = Cluster(authority, KeyValue(), state)
    assert isinstance(new.call("owner", encode_put(MINE, b"v")), Ok)
    assert isinstance(new.call("reader", encode_put(MINE, b"v")), Error)
    assert isinstance(new.change("admin", "disable"), Ok)


# --- who may change rights


@pytest.fixture
def fresh(authority: CertificateAuthority) -> Cluster:
    """Access control is disabled, as in every new cluster."""
    return Cluster(authority, KeyValue())


def code(result: Ok | Error) -> str:
    return "" if isinstance(result, Ok) else result.code


def test_until_access_control_is_enabled_an_administrator_prepares_it_and_nobody_is_refused(fresh: Cluster) -> None:
    assert code(fresh.change("nobody", "grant-role", "nobody", "root")) == "permission_denied"
    assert code(fresh.change("admin", "add-role", "clerk")) == ""
    assert code(fresh.call("nobody", OVER_THE_EDGE)) == ""
    assert fresh.ask("nobody", UNORDERED["prove"])


def test_nobody_can_lock_the_last_administrator_out(fresh: Cluster) -> None:
    """A misspelt name with the role is none: only the one who asks has shown to be certified."""
    assert code(fresh.change("admin", "enable")) == "locked_out"
    fresh.change("admin", "grant-role", "amdin", "root")
    assert code(fresh.change("admin", "enable")) == "locked_out"
    fresh.change("admin", "grant-role", "admin", "root")
    assert code(fresh.change("admin", "enable")) == ""
    assert code(fresh.change("admin", "revoke-role", "admin", "root")) == "locked_out"
    assert code(fresh.change("admin", "delete-role", "root")) == "bad_operation"
    assert code(fresh.change("admin", "revoke-role", "amdin", "root")) == ""


def test_once_access_control_is_enabled_the_role_root_counts_and_no_certificate(cluster: Cluster) -> None:
    for command in (("disable",), ("grant-role", "owner", "root"), ("delete-role", "clerk")):
        assert code(cluster.change("owner", *command)) == "permission_denied"
    seen = cluster.change("owner", "show")
    assert isinstance(seen, Ok)
    assert AccessControl(seen.value).users == {"owner": {"clerk"}}
    assert list(AccessControl(seen.value).roles) == ["clerk"]


def test_a_role_is_nobodys_while_access_control_is_disabled(authority: CertificateAuthority) -> None:
    """Otherwise a forgotten `bft rights enable` would open everything that a service protects by a role."""
    till = Cluster(authority, Till())
    till.change("admin", "add-role", "clerk")
    till.change("admin", "grant-role", "owner", "clerk")
    assert till.call("owner", b"open") == Error(
        "permission_denied", "this takes the role clerk, and access control is disabled"
    )


def test_the_record_depends_on_the_content_and_not_on_the_order_of_changes(fresh: Cluster) -> None:
    records = []
    for commands in (COMMANDS, (*reversed(COMMANDS[:2]), *COMMANDS, *COMMANDS[:2])):
        rights = AccessControl()
        for command in commands:
            with suppress(OperationRefused):
                _, rights = rights.execute(encode_access_command(*command), name="admin", is_administrator=True)
        records.append(rights.record)
    assert records[0] == records[1]


@pytest.mark.parametrize(
    "command",
    [
        b"",
        b"garbage",
        b"\x91" * 5000,
        b"\xc1",
        encode_access_command(),
        encode_access_command("enable", "x"),
        encode_access_command("add-role", b"bytes"),
        encode_access_command("add-role", ""),
        encode_access_command("add-role", "x" * 65),
        encode_access_command("add-role", "root"),
        encode_access_command("add-role", "tab\t"),
        encode_access_command("grant-role", "ada", "unknown"),
        encode_access_command("grant-permission", "unknown", "read", b"", None),
        encode_access_command("grant-permission", "clerk", "rwx", b"", None),
        encode_access_command("grant-permission", "clerk", "read", b"b", b"a"),
        encode_access_command("grant-permission", "clerk", "read", b"b" * 5000, None),
        encode_access_command("revoke-permission", "clerk", b"b", None),
        encode_access_command("revoke-permission", "clerk", b"", b"a"),
        encode_access_command("revoke-role", "ada", "clerk"),
        encode_access_command("set-quota", b"", True, None),
        encode_access_command("set-quota", b"", None, -1),
        encode_access_command("set-quota", "", 1, 1),
    ],
)
def test_an_admin_command_that_makes_no_sense_changes_nothing(fresh: Cluster, command: bytes) -> None:
    fresh.change("admin", "add-role", "clerk")
    before = fresh.change("admin", "show")
    assert isinstance(fresh.call("admin", command, kind=RequestKind.RIGHTS), Error)
    assert fresh.change("admin", "show") == before


def test_all_rights_together_are_bounded(fresh: Cluster) -> None:
    fresh.change("admin", "add-role", "clerk")
    keys = (b"%04d" % number + bytes(4000) for number in range(300))
    codes = [code(fresh.change("admin", "grant-permission", "clerk", "read", key, None)) for key in keys]
    assert codes.count("") == codes.index("too_many_rights") > 200, set(codes)


class Inspector(StateMachine):
    """Notes whether two names may write an order, whenever time passes."""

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


def test_work_that_is_due_sees_the_present_rights_of_any_name(authority: CertificateAuthority) -> None:
    cluster = with_rights(authority, service := Inspector())
    cluster.call("admin", b"")
    assert service.seen == [True, False]
    cluster.change("admin", "disable")
    cluster.call("admin", b"")
    assert service.seen == [None, None]
