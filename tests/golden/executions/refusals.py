"""Provokes every refusal, and shows the result as replicas compare it.  Released files depend on these cases."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Annotated, Any

from cryptography.hazmat.primitives.serialization import Encoding
from msgpack import packb, unpackb

from bft import kv
from bft.common.config.addresses import Address
from bft.common.config.cards import Card, CardReplica
from bft.common.config.members import Member
from bft.common.proofs.changes import MemberChange
from bft.execution.position import restored_state
from bft.execution.replicated_state import ReplicatedState
from bft.governance.pending_commands import CommandKind, PendingCommand, encode_decision
from bft.governance.policy import PolicyChange, Rule
from bft.governance.releases import ReleaseCommand, digest_of, encode_files
from bft.governance.roll_call import ready_statement
from bft.governance.versions import UpgradeCommand, Versions
from bft.kv import Compare, Get, Opcode, Put, Txn
from bft.protocol.contract.events import Subscription
from bft.protocol.messages import Request, RequestKind
from bft.protocol.parameters import SECOND
from bft.service import ApplicationError, Context, EventRetention, Service, StateMachine, retired
from bft.service import operation as typed_operation
from bft_crypto.ca import _self_signed
from bft_crypto.certificates import read_authority
from bft_crypto.signatures import Domain, MemberStatement
from tests.golden.executions.typed import Auctions, encoded
from tests.helpers.execution import consortium
from tests.helpers.execution.consortium import card, key_of, offer
from tests.helpers.execution.script import KEYS, NAMES, START_NS, Script

Cases = Iterator[tuple[str, bytes]]  # a subject, and an encoded result
MIB = 1 << 20


class _Probe(StateMachine):
    """Does what the operation names."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        actions = {
            b"bug": lambda: 1 // 0,
            b"recursion": lambda: self.apply(ctx, operation),
            b"work": lambda: ctx.store.charge(64 * MIB),
            b"key": lambda: ctx.store.put(b"", b""),
            b"value": lambda: ctx.store.put(b"k", bytes(3 * MIB)),
            b"put": lambda: ctx.store.put(b"k\xff" * 40, b"v"),
            b"topic": lambda: ctx.emit(bytes(300), b""),
            b"event": lambda: ctx.emit(b"", bytes(2000)),
            b"own event": lambda: ctx.emit(b"", bytes(2000), tenant=""),
            b"role": lambda: ctx.require("clerk"),
            b"result": lambda: None,
        }
        if operation == b"caught":
            try:
                ctx.store.put(b"", b"")
            except ApplicationError as error:
                raise ApplicationError("caught", f"{error!r} {error.code} {error.message}") from None
        if operation not in actions:
            raise ApplicationError("own", operation.decode())
        actions[operation]()
        return bytes(3 * MIB) if operation == b"result" else b""

    def event_retention(self, version: int) -> EventRetention:
        return EventRetention(seconds=60, tenant_bytes_max=1000)


class _Scene(Script):
    def __init__(self, service: StateMachine, version: int, release: str = "") -> None:
        super().__init__(service, version, release)
        self.batch("", *map(self.register, NAMES))

    def result(self, *requests: Request, wait_s: float = 0.01) -> bytes:
        """The last result of a batch."""
        self.batch("", *requests, wait_s=wait_s)
        return self.outcomes[-1].results[-1]

    def each(self, name: str, operations: dict[str, bytes], kind: RequestKind = RequestKind.APPLICATION) -> Cases:
        for subject, operation in operations.items():
            yield subject, self.result(self.call(name, operation, kind=kind))

    def outcome(self, *requests: Request) -> bytes:
        """The refusal of the first request, or otherwise the outcome of the proposal that the last one names."""
        last = self.result(*requests)
        first = self.outcomes[0].results[0]
        return first if first[0] else last if last[0] else PendingCommand.decode(last[1:]).outcome

    def subscription(self, question: bytes) -> bytes:
        return self.state.reads.poll_events(question, client=bytes(32), client_name="ada").answer


def lines(version: int) -> Iterator[str]:
    """A line for each case: the subject, the code and the message."""
    groups = _of_any_service, _of_typed_services, _of_the_store, _of_rights, _of_imports, _of_restores, _of_proposals
    for group in (*groups, _of_policies, _of_changes, _of_releases):
        for subject, result in group(version):
            assert result[:1] == b"\x01", f"{subject} is not refused"
            code, message = unpackb(result[1:])
            yield f"{subject}: {code}: {message!a}"
    scene = _Scene(kv.KeyValue(), version)
    revoke = scene.call("bob", b"revoked 1 2", kind=RequestKind.REVOKE)
    early = Request(KEYS["bob"].public.raw, 0, 2 * scene.now_ns, 0, RequestKind.REGISTER, (b"bob 1",))
    yield f"a registration without a certificate: {scene.result(scene.register('eve', certificate=b''))!r}"
    yield f"a registration with a revoked certificate: {scene.result(revoke, scene.register('eve', 2))!r}"
    yield f"a registration from the future: {scene.result(early)!r}"


def _of_any_service(version: int) -> Cases:
    scene = _Scene(_Probe(), version)
    operations = {
        "a bug": b"bug",
        "endless recursion": b"recursion",
        "too much work": b"work",
        "an empty key": b"key",
        "a long value": b"value",
        "a long result": b"result",
        "a long topic": b"topic",
        "a tenant's events": b"event",
        "the service's events": b"own event",
        "a role without access control": b"role",
        "a service's own text": b"not today",
        "a service's own long text": "\U0001fa77".encode() * 300,
        "a service's own text that looks like fields": b"bft:internal",
        "a refusal as the service sees it": b"caught",
    }
    yield from scene.each("ada", operations)
    yield from scene.each("ada", {"a query of a service without queries": b""}, RequestKind.QUERY)
    yield "a malformed subscription", scene.subscription(b"")
    scene.result(*scene.policy(("access-control",), ("quota", b"k\xff" * 40, 10, None)))
    yield from scene.each("ada", {"a missing role": b"role", "a quota of bytes": b"put"})
    yield "a subscription to all topics", scene.subscription(Subscription(1, 1, b"").encode())
    yield "a subscription to some topics", scene.subscription(Subscription(1, 1, b"it's").encode())
    scene.result(*scene.policy(("quota", b"k", None, 0)))
    yield from scene.each("ada", {"a quota of keys": b"put"})
    scene.result(*scene.policy(("store-limit", 1)))
    yield from scene.each("ada", {"a full store": b"put"})


def _of_typed_services(version: int) -> Cases:
    scene = _Scene(Auctions(), version)
    vase = {"type": "vase"}
    lots: dict[str, Any] = {
        "another type": 3,
        "a missing field": {},
        "an unknown field": {"kind": vase, "\u00e9" * 50: 1},
        "an unknown tag": {"kind": {"type": "lamp"}},
        "none of a union's types": {"kind": vase, "notes": True},
        "no choice": {"kind": vase, "grade": "new"},
        "not greater": {"kind": {"type": "painting", "width": 0}},
        "above the maximum": {"kind": {"type": "painting", "width": 1001}},
        "below the minimum": {"kind": vase | {"height": 0}},
        "not less": {"kind": vase | {"height": 1000}},
        "no multiple": {"kind": vase | {"height": 6}},
        "no base64": {"kind": vase, "seal": "A"},
        "too many bytes": {"kind": vase, "seal": "AAAAAAAA"},
        "too few items": {"kind": vase, "notes": []},
        "an item of another type": {"kind": vase, "notes": ["", 1]},
        "too many keys": {"kind": vase, "sizes": {"a": 1, "b": 1, "c": 1}},
        "a key that does not match": {"kind": vase, "sizes": {"A": 1}},
        "a value of another type": {"kind": vase, "sizes": {"a": None}},
    }
    yield from scene.each("ada", {subject: encoded("accepts", lot=lot) for subject, lot in lots.items()})
    operations = {
        "no call": b"",
        "a call with a blank": b'["square",{"number": 1}]',
        "an unknown operation": encoded("withdraw"),
        "too many characters": encoded("best", name="a" * 17),
        "an argument of a method that has none": encoded("catalogue", page=1),
        "a long number in a key": encoded("bid", name="a", amount=10**20),
        "a long number in a result": encoded("square", number=10**200),
    }
    yield from scene.each("ada", operations)
    yield from scene.each("ada", {"a write as a query": encoded("bid", name="a", amount=1)}, RequestKind.QUERY)


def _of_the_store(version: int) -> Cases:
    service = kv.KeyValue(leases_per_tenant=1, history_bytes=40 * MIB)
    scene = _Scene(service, version)
    deep = Txn()
    for _ in range(65):
        deep = Txn((), [deep])
    large = [kv.encode_put(b"large", bytes(MIB)), kv.encode_put(b"large", bytes(MIB))]
    scene.result(scene.call("ada", kv.encode_lease_grant(1, 60), *large, kv.encode_compact(2)))
    operations = {
        "no operation": b"",
        "a put with an empty key": kv.encode_put(b"", b""),
        "a put with a long value": kv.encode_put(b"k", bytes(2 * MIB)),
        "a put that gives and keeps a value": kv.encode_txn((), [Put(b"k", b"v", keep_value=True)]),
        "a put that keeps a missing value": kv.encode_txn((), [Put(b"k", b"", keep_value=True)]),
        "a ttl of zero": packb([Opcode.PUT, b"k", b"", 0]),
        "a missing lease": kv.encode_lease_revoke(-9),
        "the lease 0": kv.encode_lease_grant(0, 1),
        "a lease that exists": kv.encode_lease_grant(1, 1),
        "too many leases": kv.encode_lease_new(1),
        "a read of the future": kv.encode_range(revision=99),
        "a read of the compacted past": kv.encode_range(revision=1),
        "a compaction of the future": kv.encode_compact(99),
        "a compaction of the past": kv.encode_compact(-1),
        "a large revision": kv.encode_txn((), [Put(b"a", bytes(MIB)), Put(b"b", bytes(MIB))]),
        "large results of a transaction": kv.encode_txn((), [Get(b"large")] * 2),
        "a deep transaction": kv.encode_txn((), [deep]),
        "a nested transaction without a place": packb([Opcode.TXN, [], [], [], [[[], [], []]]]),
        "a place without a nested transaction": packb([Opcode.TXN, [], [[Opcode.TXN]], []]),
        "a value compared with a number": packb([Opcode.TXN, [[0, 0, b"k", 1]], [], []]),
    }
    yield from scene.each("ada", operations)
    yield from scene.each("ada", {"a put as a query": kv.encode_put(b"k", b"")}, RequestKind.QUERY)
    service.first_limits = {"history_bytes": -1024 * MIB, "history_seconds": 0, "leases_per_tenant": 1}
    service.set_limits(service.first_limits)
    yield from scene.each("ada", {"too much history": kv.encode_put(b"k", b"")})
    yield "too many alarms", scene.result(scene.call("ada", *[kv.encode_alarm(n, is_set=True) for n in range(17)]))
    yield from scene.each("ada", {"a put during an alarm": kv.encode_put(b"k", b"")})


def _of_rights(version: int) -> Cases:
    scene = _Scene(kv.KeyValue(), version)
    for name, lease in (("ada", 1), ("bob", 2)):
        scene.result(scene.call(name, kv.encode_lease_grant(lease, 60), kv.encode_put(name, b"", lease=lease)))
    scene.result(*scene.policy(("access-control",)))
    operations = {
        "no right to a key": kv.encode_put(b"k" * 65, b""),
        "no right to all keys": kv.encode_range(),
        "no right to the last keys": kv.encode_range(b"m"),
        "no right to a prefix": kv.encode_range(b"a/", b"a0"),
        "no right to a range": kv.encode_delete_range(b"\xff" * 70, b"\xff" * 80),
        "another name's lease": kv.encode_lease_revoke(2),
        "no right to write a lease's keys": kv.encode_lease_revoke(1),
        "no right to read a lease's keys": kv.encode_lease_status(1),
    }
    yield from scene.each("ada", operations)


def _of_imports(version: int) -> Cases:
    scene = _Scene(kv.KeyValue(), version)
    yield from scene.each("ada", {"no import is under way": kv.encode_import_end(9)})
    leased = kv.encode_import(9, [(b"k", kv.Entry(b"", 2, 2, 1, lease=5))], (), holder="ada")
    scene.result(scene.call("ada", kv.encode_import_begin(9), leased))
    operations = {
        "a read during an import": kv.encode_get(b"k"),
        "a key is imported twice": leased,
        "a lease was not imported": kv.encode_import_end(9),
    }
    yield from scene.each("ada", operations)
    long = kv.Entry(bytes(449), 3, 3, 1)
    for first in range(0, 66_000, 1000):
        keys = [(b"%05d" % number, long) for number in range(first, first + 1000)]
        scene.batch("", scene.call("ada", kv.encode_import(9, keys, (), holder="ada")))
    yield "too many imported keys of one revision", scene.outcomes[0].results[0]
    scene = _Scene(kv.KeyValue(), version)
    yield "an import into a store", scene.result(scene.call("ada", kv.encode_put(b"k", b""), kv.encode_import_begin(9)))


def _of_restores(version: int) -> Cases:
    state = ReplicatedState(kv.KeyValue())
    state.set_initial_versions(Versions(version, 1))
    state.checkpoints.take(1)
    backup = state.checkpoints.snapshot_at(1)
    assert backup is not None
    state.checkpoints.open(0, restored_state(backup, now_ns=START_NS).name)
    stale = kv.encode_txn([Compare.mod_revision(b"k", "<", 77)])
    yield "a revision that a restore has lost", state.apply(stale, client=b"", client_name="a", seq=1, time_ns=1)


def _of_proposals(version: int) -> Cases:
    scene = _Scene(kv.KeyValue(), version)

    def proposing(kind: int, command: bytes, *, days: int = 1, reason: bytes = b"", policy: bytes = b"") -> bytes:
        scene.now_ns += 1
        times = scene.now_ns, scene.now_ns + days * 86_400 * SECOND
        return encode_decision("propose", kind, command, *times, reason, policy, b"owner")

    def shown(digest: bytes) -> bytes:
        return scene.outcome(scene.decide("admin", "show", digest))

    yield "a plain client decides", scene.result(scene.decide("ada", "list"))
    yield from scene.each("ada", {"a list that no CA signed": b""}, RequestKind.REVOKE)
    settings = CommandKind.SETTINGS
    operations = {
        "no request about proposals": b"",
        "an unknown proposal": encode_decision("show", b""),
        "an unknown kind of command": proposing(5, b""),
        "a proposal that is open too long": proposing(settings, b"", days=31),
        "a long reason": proposing(settings, b"", reason=bytes(501)),
        "a policy beside settings": proposing(settings, b"", policy=b"x"),
        "malformed settings": proposing(settings, b"x"),
        "no setting": proposing(settings, b""),
        "an unknown setting": proposing(settings, b"colour=1"),
        "a setting out of bounds": proposing(settings, b"history_bytes=1"),
        "a malformed upgrade": proposing(CommandKind.UPGRADE, b"x"),
        "an upgrade that is no step": proposing(CommandKind.UPGRADE, b"9.9"),
    }
    yield from scene.each("admin", operations, RequestKind.PROPOSAL)

    command = b"history_seconds=1"
    (early, _), (late, digest) = scene.proposal(settings, command), scene.proposal(settings, command)
    yield "a proposal that was overtaken", scene.result(late, early)
    yield "a forged approval", scene.result(scene.decide("north/admin", "approve", digest, b""))
    against = scene.decide("north/admin", "reject", digest, b"north")
    yield (
        "an approval after a vote against",
        scene.result(against, scene.decide("north/admin", "approve", digest, b"north")),
    )
    yield "a withdrawal", scene.outcome(scene.decide("admin", "reject", digest, b"owner"))
    yield "a proposal that is over", scene.result(scene.decide("admin", "approve", digest, b"owner"))
    request, digest = scene.proposal(settings, command)
    scene.result(request)
    yield "an expired proposal", scene.result(scene.decide("admin", "approve", digest, b"owner"), wait_s=61)

    for subject, kind, commands in (
        ("a policy that another has replaced", CommandKind.POLICY, [PolicyChange(0, (), ()).encode()] * 2),
        ("an upgrade that another has replaced", CommandKind.UPGRADE, [b"%d.1 " % version + b"a" * 40] * 2),
    ):
        request, digest = scene.proposal(kind, commands[0])
        scene.result(request, *scene.agreed(kind, commands[1]))
        yield subject, shown(digest)
    upgrades = [scene.agreed(CommandKind.UPGRADE, b"%d.1 " % version + digit * 40) for digit in (b"b", b"c")]
    yield "two upgrades in one batch", scene.outcome(*upgrades[0], *upgrades[1])

    (request, digest), (other, voided) = scene.proposal(CommandKind.MEMBERS, b"1"), scene.proposal(settings, command)
    scene.result(request, scene.decide("north/admin", "approve", digest, b"north"))
    rejections = [
        scene.decide(name, "reject", digest, by) for name, by in (("admin", b"owner"), ("north/admin", b"north"))
    ]
    yield "a rejection", scene.outcome(*rejections)
    scene.result(scene.call("admin", *other.operations, kind=RequestKind.PROPOSAL))
    request, digest = scene.proposal(CommandKind.MEMBERS, b"2")
    scene.result(request, scene.decide("north/admin", "approve", digest, b"north"))
    scene.batch("", *[ready_statement(KEYS[name].public.raw, digest, scene.now_ns) for name in ("ada", "bob")])
    yield "a proposal of the last epoch", shown(voided)
    yield "a proposal during a change", scene.result(scene.proposal(settings, command)[0])

    scene = _Scene(kv.KeyValue(), version)
    for _ in range(16):
        scene.result(scene.proposal(settings, command)[0])
    yield "too many proposals", scene.result(scene.proposal(settings, command)[0])


def _of_policies(version: int) -> Cases:
    scene = _Scene(kv.KeyValue(), version)
    changes: dict[str, tuple[int, tuple[Rule, ...], tuple[Rule, ...]]] = {
        "a change with an invalid rule": (0, (), (("role", "root"),)),
        "a change of another revision": (1, (), ()),
        "a removal that removes nothing": (0, (("role", "clerk"),), ()),
        "a grant of an unknown role": (0, (), (("grant", "ada", "clerk"),)),
        "two limits of the store": (0, (), (("store-limit", 1), ("store-limit", 2))),
        "too many quotas": (0, (), tuple([("quota", b"%03d" % number, 1, 1) for number in range(101)])),
    }
    for subject, change in changes.items():
        yield subject, scene.outcome(*scene.agreed(CommandKind.POLICY, PolicyChange(*change).encode()))


def _of_changes(version: int) -> Cases:
    """With real keys, because the verdict on a card depends on its signatures."""
    cluster = consortium.GovernedCluster(
        replace(consortium.founded(*consortium.FOUR), retired_keys=frozenset([key_of("old").public.raw]))
    )
    cluster.state.set_initial_versions(Versions(version, 1))
    centre = card("centre")
    renamed = read_authority(_self_signed(consortium.authority("south")._key, "centre").public_bytes(Encoding.DER))

    def signed(unsigned: Card) -> Card:
        signing_input = Domain("", 0).signing_input(MemberStatement.CARD, unsigned._body())
        return replace(unsigned, signature=key_of(unsigned.member.name).sign(signing_input))

    def with_replica(**fields: Any) -> Card:
        return signed(replace(centre, replicas=(offer("centre", "new")._replace(**fields),)))

    many = tuple([offer("centre", f"new{number}") for number in range(61)])
    kept = CardReplica.of(cluster.config.replicas[0])
    changes = {
        "a member that does not exist": MemberChange(1, leaves="centre"),
        "a threshold of zero": MemberChange(0),
        "a new primary": MemberChange(1, view=4, card=card("centre", "new")),
        "too few replicas stay": MemberChange(1, card=card("centre", "new1", "new2", "new3")),
        "too many replicas leave": MemberChange(1, leaves="south", card=card("north")),
        "too many replicas": MemberChange(1, card=signed(replace(centre, replicas=many))),
        "a key twice": MemberChange(1, card=card("centre", "north")),
        "a key without a proof": MemberChange(1, card=card("centre", kept)),
        "another member's old card": MemberChange(1, card=card("south", "r1")),
        "a retired key": MemberChange(1, card=card("centre", "old")),
        "a card without a signature": MemberChange(1, card=replace(centre, signature=bytes(64))),
        "a card from before 1970": MemberChange(1, card=signed(replace(centre, made_ns=-1))),
        "a card with a short proof": MemberChange(1, card=with_replica(proof=b"x")),
        "a card without a port": MemberChange(1, card=with_replica(peer=Address("host", 0))),
        "a card with another member's CA": MemberChange(
            1, card=signed(replace(centre, member=Member("centre", key_of("centre").public.raw, (renamed,))))
        ),
    }
    commands = {subject: change.encode() for subject, change in changes.items()}
    commands["no change of the members"] = b""
    commands["a malformed card"] = packb([1, 0, "", b"x"])
    commands["a long card"] = packb([1, 0, "", bytes(25 << 10)])
    for subject, command in commands.items():
        words = cluster.proposing(cluster.draft("north", CommandKind.MEMBERS, command))
        yield subject, cluster.order("north/admin", encode_decision(*words), kind=RequestKind.PROPOSAL).results[0]


class _Till(Service):
    version = 2

    @typed_operation
    def sell(self, ctx: Context, note: Annotated[str, retired(2)] = "") -> None: ...


def _of_releases(version: int) -> Cases:
    files = {b"": b"pass"}
    code = digest_of(files)

    def proposed(scene: _Scene, digest: str, versions: Versions) -> bytes:
        return scene.outcome(
            *scene.agreed(CommandKind.RELEASE, ReleaseCommand(versions, digest, bytes(32), b"").encode())
        )

    yield "a release of the built-in service", proposed(_Scene(_Till(), version), code, Versions(version, 2))
    scene = _Scene(_Till(), version, code)
    yield "a release that is not published", proposed(scene, code, Versions(version, 2))
    yield "malformed files", scene.result(scene.decide("admin", "publish", b"x"))
    scene.result(scene.decide("admin", "publish", encode_files(files)))
    yield "the release in force", proposed(scene, code, Versions(version, 1))
    yield "a release for an earlier version", proposed(scene, code, Versions(1, 1))
    upgrade = UpgradeCommand(Versions(version, 2), code).encode()
    yield "an upgrade in place of a release", scene.outcome(*scene.agreed(CommandKind.UPGRADE, upgrade))
    scene.state.in_force.use_versions(Versions(version, 2))
    yield from scene.each("ada", {"a retired argument": b'["sell",{"note":"x"}]'})
    scene.batch("", *scene.policy(("suspend", "sell")))
    yield from scene.each("ada", {"a suspended operation": b'["sell",{}]'})
