"""A history of the key-value service and of the admin commands.  Released files depend on it, so it never changes."""

import random
from collections.abc import Callable, Iterator

from bft import kv
from bft.governance.pending_commands import CommandKind
from bft.governance.policy import PolicyChange, Rule
from bft.governance.roll_call import ready_statement
from bft.kv import Compare, Delete, DeleteRange, Get, Put, Range, Txn
from bft.protocol.messages import Commit, Evidence, Request, RequestKind
from bft.service import Context
from tests.helpers.execution.script import KEYS, NAMES, REPLICA, Script

LONG = b"v" * 449
BIG = b"v" * (1 << 20)
_OPTIONS = {"history_seconds": 100, "history_bytes": 400_000}


class _Metered(kv.KeyValue):
    """Adds up the work that the store has charged."""

    work = 0

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        try:
            return super().apply(ctx, operation)
        finally:
            self.work += ctx.store.work

    def on_due(self, ctx: Context) -> None:
        super().on_due(ctx)
        self.work += ctx.store.work

    def end_batch(self, ctx: Context) -> None:
        super().end_batch(ctx)
        self.work += ctx.store.work


def lines(version: int) -> Iterator[str]:
    """A line for each batch."""
    return _batches(Script(kv.KeyValue(**_OPTIONS), version))


def work_lines(version: int) -> Iterator[str]:
    """For each batch, the work that the store has counted and the surplus that the tenants have paid."""
    service = _Metered(**_OPTIONS)
    script = Script(service, version)
    for line in _batches(script):
        yield f"{line.partition(':')[0]}: {service.work} {script.surplus}"
        service.work = 0


def _batches(script: Script) -> Iterator[str]:
    batch, call, register = script.batch, script.call, script.register
    yield batch("an idle batch before everything")
    yield batch("sessions open", *map(register, NAMES))
    yield batch("a certificate is refused", register("eve", certificate=b""))
    yield batch("a session is unknown", call("eve", kv.encode_get(b"a")))
    yield batch("eve comes again", register("eve", 2))
    yield from _import(script)
    yield batch("plain writes", call("ada", *[kv.encode_put(b"a%d" % i, b"%d" % i) for i in range(40)]))
    yield batch("reads", call("bob", kv.encode_get(b"a1"), kv.encode_get(b"none"), kv.encode_range(b"a1", b"a3", 5)))
    yield batch("no operations", call("bob", b"", b"\x93\x01", b"\x92\x63\x00", kv.encode_get(b"")))
    # An opcode, alone and with two arguments: no client may reach with it what only a later version has.
    later = [bytes((0x91, code)) for code in range(20, 30)] + [bytes((0x93, code, 1, 1)) for code in range(20, 30)]
    yield batch("operations of later versions", call("bob", *later))
    yield from _keys_and_values(script)
    yield from _old_revisions(script)
    yield from _leases(script)
    yield from _limits(script)
    yield from _access_control(script)
    yield from _at_random(script)
    for number in range(3):
        yield batch(f"the history ages {number}", call("ada", kv.encode_status()), wait_s=60)
    yield from _what_pythons_read_differently(script)
    yield from _sessions(script)
    first, second = (REPLICA.sign(Commit(0, 3, bytes([digest]) * 32, 0)) for digest in (1, 2))
    yield batch("a conviction", evidence=(Evidence(first, second),))
    yield batch("a revocation", call("bob", b"revoked 1 2", kind=RequestKind.REVOKE), call("eve", kv.encode_status()))
    yield batch("older lists, and none", *[call("bob", b, kind=RequestKind.REVOKE) for b in (b"revoked 0 1", b"x")])
    yield batch("the revoked come again", register("eve", 2))
    yield from _proposals(script)


def _import(script: Script) -> Iterator[str]:
    batch, call = script.batch, script.call
    items = [(b"i1", kv.Entry(b"short", 4, 2, 2)), (b"i2", kv.Entry(LONG, 5, 5, 1, None, -9))]
    begin, end = kv.encode_import_begin(6), kv.encode_import_end(6)
    yield batch(
        "an import that is not finished", call("admin", begin, kv.encode_import(6, items, (), holder="ada"), end)
    )
    yield batch("nothing else meanwhile", call("ada", kv.encode_get(b"i1"), kv.encode_put(b"i1", b"")))
    yield batch("an import", call("admin", begin, kv.encode_import(6, items, [(-9, 3)], holder="ada"), end, begin))
    yield batch("imported keys", call("ada", kv.encode_range(b"i"), kv.encode_range(b"i", revision=5)))


def _old_revisions(script: Script) -> Iterator[str]:
    batch, call = script.batch, script.call
    yield batch("many versions", call("ada", *[kv.encode_put(b"o", b"%d" % i) for i in range(40)]))
    yield batch("long values", call("ada", *[kv.encode_put(b"o%d" % (i % 2), LONG + bytes(i)) for i in range(3)]))
    yield batch("a long key", call("ada", kv.encode_put(b"o" * kv.KEY_BYTES_MAX, b""), kv.encode_delete(b"o0")))
    for revision in (20, 45, 60, 96, 10**9):
        reads = [
            kv.encode_range(b"o", b"oo", 2, revision=revision),
            kv.encode_range(b"a", None, 1, revision=revision, count=True, keys_only=True),
            kv.encode_events(revision, b"o", b"oo", previous=True, until=revision + 1),
        ]
        yield batch(f"reads at revision {revision}", call("bob", *reads))
    kept = Put(b"o1", b"", keep_value=True), Put(b"i2", b"new", keep_lease=True)
    inner = Txn([Compare.lease(b"i2", "==", -9), Compare.absent(b"n")], kept, [Get(b"n")])
    yield batch("a nested transaction", call("bob", kv.encode_txn((), (Put(b"n", b""), inner, Range(b"n", b"o2")))))
    alarm = [kv.encode_put(b"n", b"1"), kv.encode_lease_grant(5, 5), kv.encode_delete(b"n"), kv.encode_status()]
    yield batch("an alarm", call("ada", kv.encode_alarm(3, is_set=True), *alarm, kv.encode_alarm(3, is_set=False)))


def _keys_and_values(script: Script) -> Iterator[str]:
    batch, call = script.batch, script.call
    yield batch(
        "cas", *[call("ada", kv.encode_cas(b"c", was, new)) for was, new in ((None, b"1"), (b"2", b""), (b"1", None))]
    )
    conditions = (
        (Compare.exists(b"a1"), Compare.value(b"a2", "==", b"2")),
        (Compare.version(b"a1", ">", 1),),
        (Compare.absent(b"a1"),),
        (Compare.create_revision(b"a3", "<", 9), Compare.mod_revision(b"a3", "!=", 9)),
        (Compare.mod_revision(b"a", "<", 99).as_prefix(), Compare.value(b"none", "==", None)),
    )
    then = (Put(b"t", b"1"), Get(b"a1"), Delete(b"a39"), Range(b"a", b"a2", 3), DeleteRange(b"a38", b"a4"))
    for number, compares in enumerate(conditions):
        yield batch(
            f"transaction {number}", call("bob", kv.encode_txn(compares, then, (Put(b"e", b"2", ttl=3), Get(b"t"))))
        )
    yield batch("a key twice", call("bob", kv.encode_txn((), (Put(b"t", b"1"), Put(b"t", b"2")))))
    yield batch(
        "deletes", call("ada", kv.encode_delete(b"a5"), kv.encode_delete(b"a5"), kv.encode_delete_range(b"a30", b"a35"))
    )
    yield batch("history", call("ada", kv.encode_events(40, b"a", b"b", previous=True), kv.encode_status()))
    yield batch(
        "compaction", *[call("ada", operation) for operation in (kv.encode_compact(30), kv.encode_compact(10**9))]
    )
    yield batch("history that is gone", call("ada", kv.encode_events(3), kv.encode_events(0), kv.encode_events(10**9)))


def _leases(script: Script) -> Iterator[str]:
    batch, call = script.batch, script.call
    yield batch("keys that expire", call("ada", kv.encode_put(b"x1", b"", ttl=2), kv.encode_put(b"x2", b"", ttl=5)))
    yield batch(
        "a lease", call("ada", kv.encode_lease_grant(7, 10), kv.encode_lease_grant(7, 10), kv.encode_lease_grant(8, 1))
    )
    yield batch("its keys", call("ada", *[kv.encode_put(b"l%d" % i, b"", lease=7 + i % 3) for i in range(6)]))
    yield batch("the first are over", wait_s=4)
    yield batch("status", call("bob", kv.encode_lease_status(7), kv.encode_lease_status(8), kv.encode_leases()))
    yield batch("kept alive", call("ada", kv.encode_lease_keep_alive(7), kv.encode_lease_keep_alive(8)), wait_s=5)
    yield batch("still there", call("ada", kv.encode_get(b"l0"), kv.encode_get(b"x2")), wait_s=7)
    yield batch("revoked", call("ada", kv.encode_lease_revoke(7), kv.encode_lease_revoke(7), kv.encode_range(b"l")))
    for number in range(3):
        yield batch(f"time passes {number}", wait_s=2)


def _limits(script: Script) -> Iterator[str]:
    batch, call = script.batch, script.call
    yield batch("results that fill a request", call("ada", *[kv.encode_range()] * 9, kv.encode_put(b"late", b"")))
    yield batch(
        "a key and a value too long", call("ada", kv.encode_put(b"k" * 4001, b""), kv.encode_put(b"k", BIG + BIG))
    )
    yield batch("large values", call("ada", *[kv.encode_put(b"big%d" % i, BIG) for i in range(2)]))
    rows = [call(name, kv.encode_get(b"big0")) for name in ("bob", "bob", "eve")]
    yield batch("results that fill a batch", *rows, call("eve", kv.encode_status()), call("ada", kv.encode_status()))
    yield batch("what waited", *rows[1:])
    yield batch("results too large", call("ada", kv.encode_txn((), (Get(b"big0"), Get(b"big1")))))
    compares = [Compare.value(b"big0", "!=", b"other")] * 100
    yield batch("conditions on a large value", call("ada", kv.encode_txn(compares)))
    yield batch("a limit", *script.policy(("store-limit", script.state.reads.store_bytes + 1500)))
    yield batch("a full store", *[call("ada", kv.encode_put(b"f%d" % i, b"f" * 200)) for i in range(4)])
    yield batch("the status of a full store", call("ada", kv.encode_status()))
    yield batch(
        "what makes room",
        call("ada", kv.encode_delete(b"big0"), kv.encode_delete_range(b"big"), kv.encode_put(b"f9", b"")),
    )
    yield batch("too much history", call("ada", kv.encode_status(), kv.encode_events(50)))
    limit = script.state.in_force.policy.store_bytes_max
    yield batch("a higher limit", *script.policy(("store-limit", limit + (1 << 20))))


def _access_control(script: Script) -> Iterator[str]:
    batch, call, policy = script.batch, script.call, script.policy
    yield batch("no administrator", script.decide("ada", "list"), call("ada", bytes(8), kind=RequestKind.AUDIT))
    rules: tuple[Rule, ...] = (
        ("access-control",),
        ("role", "clerk"),
        ("role", "guest"),
        ("permit", "clerk", "readwrite", b"a", b"b"),
        ("permit", "guest", "read", b"", None),
        ("grant", "ada", "clerk"),
        ("grant", "bob", "guest"),
        ("grant", "north/*", "guest"),
        ("grant", "admin", "root"),
        ("quota", b"a", 18_000, 60),
    )
    yield batch("roles, and a change that comes too late", *policy(*rules), *policy())
    wrong = PolicyChange(script.state.in_force.policy.revision, (), (("grant", "eve", "nobody"),)).encode()
    yield batch("no policy", *script.agreed(CommandKind.POLICY, wrong), *script.agreed(CommandKind.POLICY, b"x"))
    yield batch("who sees which rules", *[call(name, b"", kind=RequestKind.POLICY) for name in NAMES])
    writes = [kv.encode_put(b"a1", b"w"), kv.encode_put(b"b1", b"w"), kv.encode_get(b"b1"), kv.encode_range()]
    yield batch("who may what", *[call(name, *writes) for name in NAMES])
    yield batch("a quota", *[call("ada", kv.encode_put(b"a%d" % i, b"q" * 400)) for i in range(9)])
    leases = [
        kv.encode_lease_grant(3, 9),
        kv.encode_put(b"a1", b"", lease=3),
        kv.encode_leases(),
        kv.encode_lease_revoke(3),
    ]
    yield batch("leases and rights", call("ada", *leases), call("bob", *leases), call("eve", kv.encode_delete_range()))
    status = kv.encode_status((b"a", b"b"))
    yield batch(
        "a tenant compacts", call("ada", kv.encode_compact(120), status), call("bob", kv.encode_status((b"b", None)))
    )
    yield batch("roles end", *policy(("role", "clerk")), call("eve", b"", kind=RequestKind.POLICY))


def _proposals(script: Script) -> Iterator[str]:
    batch, decide = script.batch, script.decide
    yield batch("north comes again", script.register("north/admin"))
    upgrades = [request for versions in (b"1.1", b"x") for request in script.agreed(CommandKind.UPGRADE, versions)]
    yield batch("no upgrade", *upgrades, decide("admin", "nonsense"))
    flood = [script.proposal(CommandKind.MEMBERS, b"%d" % number) for number in range(17)]
    for part in (flood[:8], flood[8:]):
        yield batch("too many proposals", *[request for request, _ in part])
    _, digest = flood[0]
    signers = ("north/admin", b"north"), ("admin", b"north"), ("admin", b"owner"), ("admin", b"owner")
    yield batch("withdrawals", *[decide(name, "reject", digest, signature) for name, signature in signers])
    yield batch("a forged approval", decide("north/admin", "approve", flood[1][1], b"owner"), decide("admin", "list"))
    yield batch("a late approval", decide("north/admin", "approve", flood[1][1], b"north"), wait_s=61)
    changes = [
        request for change in (b"", b"first", b"second") for request in script.agreed(CommandKind.MEMBERS, change)
    ]
    yield batch("the members change", *changes, decide("admin", "show", flood[9][1]))
    (waiting, *_) = (each.digest for each in script.execution.admin_commands.proposals if each.roll_call)
    for name, wait_s in (("ada", 0), ("eve", 0), ("bob", 31), ("ada", 0)):
        yield batch("a roll call", ready_statement(KEYS[name].public.raw, waiting, script.now_ns), wait_s=wait_s)
    yield batch("the audit trail", script.call("admin", bytes(8), kind=RequestKind.AUDIT))


def _what_pythons_read_differently(script: Script) -> Iterator[str]:
    """Characters that Unicode 15 made printable or a digit, and nesting beyond some Pythons' recursion limit."""
    batch, call, revision = script.batch, script.call, script.state.in_force.policy.revision
    for text in ("\U0001fa77", "1.\U00011f51"):
        for rule in (("role", text), ("grant", text, "clerk")):
            change = PolicyChange(revision, (), (rule,)).encode()
            yield batch("new characters in a policy", *script.agreed(CommandKind.POLICY, change))
        upgrade = script.agreed(CommandKind.UPGRADE, text.encode())
        yield batch("new characters in commands", *upgrade, script.decide("admin", text))
    key = "a\U0001fa77".encode()
    rules = ("access-control",), ("role", "clerk"), ("grant", "admin", "root"), ("quota", key, 1, None)
    yield batch("a quota on new characters", *script.policy(*rules))
    yield batch("refusals that quote them", *[call(name, kv.encode_put(key, b"")) for name in ("ada", "admin")])
    yield batch("the quota ends", *script.policy())
    for depth in (900, 1500, 20_000):
        nested, put = b"\x91" * depth + b"\xc0", kv.encode_put(b"k", b"v")
        longer = bytes((put[0] + 1,)) + put[1:] + nested
        deep = call("ada", nested, longer), call("admin", nested, kind=RequestKind.PROPOSAL)
        yield batch(f"nested {depth} deep", *deep, *script.agreed(CommandKind.POLICY, nested))


def _at_random(script: Script) -> Iterator[str]:
    """Bundles of every kind of operation on few keys."""
    chance = random.Random(1)

    def below(limit: int) -> int:
        return int(chance.random() * limit)

    def key() -> bytes:
        return b"r%d" % below(12)

    makers: tuple[Callable[[], bytes], ...] = (
        lambda: kv.encode_put(key(), b"%d" % below(99)),
        lambda: kv.encode_put(key(), b"", ttl=1 + below(4)),
        lambda: kv.encode_put(key(), b"", lease=1 + below(4)),
        lambda: kv.encode_put(key(), LONG + bytes(below(9))),
        lambda: kv.encode_get(key()),
        lambda: kv.encode_range(b"r", b"s", below(4), revision=100 + below(200), count=True),
        lambda: kv.encode_delete(key()),
        lambda: kv.encode_range(key(), key(), 1 + below(9)),
        lambda: kv.encode_cas(key(), None, b"new"),
        lambda: kv.encode_cas(key(), b"new", None),
        lambda: kv.encode_delete_range(key(), key()),
        lambda: kv.encode_events(100 + below(200), previous=bool(below(2))),
        lambda: kv.encode_lease_grant(1 + below(4), 1 + below(4)),
        lambda: kv.encode_lease_keep_alive(1 + below(4)),
        lambda: kv.encode_lease_revoke(1 + below(4)),
        lambda: kv.encode_txn(
            (Compare.mod_revision(b"r", "<", 100 + below(200)).as_prefix(),), (Put(key(), b"t"),), (Delete(key()),)
        ),
        lambda: kv.encode_compact(1 + below(200)),
    )
    for number in range(60):
        requests = [
            script.call(NAMES[below(3)], *[makers[below(len(makers))]() for _ in range(1 + below(8))])
            for _ in range(below(5))
        ]
        yield script.batch(f"at random {number}", *requests, wait_s=chance.random())


def _sessions(script: Script) -> Iterator[str]:
    batch, call, register = script.batch, script.call, script.register
    again = call("ada", kv.encode_status())
    yield batch("a request twice", again, again)
    yield batch("and later", again, call("ada", b"far ahead", skip=40))
    script.numbers["ada"] -= 41
    rows = [call("bob", kv.encode_range(), kv.encode_range()) for _ in range(6)]
    for row in (*rows, rows[0]):
        yield batch("results that are forgotten", row)
    twice = register("eve", 2)
    yield batch("a registration twice", twice, twice)
    yield batch("too many sessions of one client", *[register("eve", 2) for _ in range(3)])
    yield batch("too many sessions", register("ada"), register("bob"), register("admin"))
    yield batch("a registration that is replayed", twice)
    yield batch("and one from the future", Request(twice.client, 0, script.now_ns * 2, 0, twice.kind, twice.operations))
