"""A history of the key-value service at its limits, with the prices and records that the first history never reaches.

Released files depend on it, so it never changes.
"""

from collections.abc import Iterator

from bft import kv
from bft.governance.pending_commands import CommandKind, PendingCommand
from bft.governance.policy import Policy
from bft.governance.roll_call import ready_statement
from bft.kv import Compare, Put, Range
from bft.protocol.messages import RequestKind
from bft.protocol.parameters import SECOND
from tests.helpers.execution.script import KEYS, NAMES
from tests.helpers.execution.transcript import Transcript


def lines(version: int) -> Iterator[str]:
    for part in (_long_keys, _many_keys, _rights, _admin_commands):
        script = Transcript(kv.KeyValue(), version)
        script.step("sessions open", *map(script.register, NAMES))
        part(script)
        yield from script.lines


def _long_keys(script: Transcript) -> None:
    """With this many long keys, each path through the tree is charged."""
    keys = [b"%03d" % number + b"k" * (3900 if number % 3 else 600) for number in range(300)]
    script.send("long keys", *[kv.encode_put(key, b"v") for key in keys])
    operations = {
        "reads": [kv.encode_get(key) for key in (keys[0], keys[0], keys[1], keys[299], b"short")],
        "writes": [kv.encode_put(key, b"w") for key in (keys[7], keys[7], b"short", b"0")],
        "deletions": [kv.encode_delete(keys[8]), kv.encode_delete_range(b"10", b"11")],
        "ranges": [kv.encode_range(b"2", b"3", 12, count=True), kv.encode_range(b"10", None, 2, revision=200)],
        "a range over its own write": [kv.encode_txn((), [Put(b"25", b""), Range(b"25", b"26", 2, count=True)])],
        "events": [kv.encode_events(2, keys[4], keys[6])],
        "a page that is full": [kv.encode_range()],
    }
    for subject, each in operations.items():
        script.send(f"{subject} among long keys", *each)
    script.send("a query among long keys", kv.encode_get(keys[0]), kv.encode_get(keys[0]), is_query=True)
    script.send("the long keys are deleted", *[kv.encode_delete_range(b"0", b"3")] * 2, kv.encode_get(b"short"))


def _many_keys(script: Transcript) -> None:
    script.send("leases", *[kv.encode_lease_grant(lease, 5 * lease) for lease in (1, 2)], kv.encode_lease_new(60))
    for lease, count in ((1, 300), (2, 1300), (0, 2400)):
        puts = [Put(b"%d/%04d" % (lease, number), b"", lease=lease) for number in range(count)]
        script.send(f"{count} keys", *[kv.encode_txn((), puts[at : at + 100]) for at in range(0, count, 100)])
    script.send("keys with a ttl", kv.encode_txn((), [Put(b"t%d" % at, b"", ttl=1) for at in range(140)]), by="bob")
    script.send("pages", kv.encode_lease_status(2, b"2/0005", 3), kv.encode_leases(2, 1), kv.encode_events(2))
    script.send("a revocation that leaves keys for later", kv.encode_lease_revoke(2))
    script.send("a deletion that leaves keys for later", kv.encode_delete_range(b"0", b"1"))
    revision = kv.decode_delete_range(script.outcomes[0].results[0][1:]).revision
    script.send("its events", kv.encode_events(revision, previous=True, until=revision + 1))
    script.send("a count before it", kv.encode_range(b"0", b"1", 1, revision=revision - 1, count=True))
    for number in range(3):
        script.step(f"the tenants take turns at expiry {number}", wait_s=6)
    script.send("a compaction", kv.encode_compact(revision + 2))
    for number in range(4):
        script.step(f"the history is removed in slices {number}", wait_s=16)


def _rights(script: Transcript) -> None:
    permits = [("permit", "clerk", "readwrite", b"a", b"c"), ("permit", "clerk", "write", b"b", b"e")]
    quotas = [("quota", prefix, None, 9) for prefix in (b"", b"a", b"ab", b"b")]
    rules = [("access-control",), ("role", "clerk"), ("grant", "ada", "clerk"), ("read-journal", "ada")]
    script.step("overlapping rights and quotas", *script.policy(*rules, *permits, *quotas))
    operations = [
        *[kv.encode_cas(key, None, b"v", ttl=9) for key in (b"abc", b"b", b"d")],
        kv.encode_range(b"b", b"b\0"),
        kv.encode_txn([Compare.exists(b"b")], [Put(b"d", b"")]),
        kv.encode_delete(b"abc"),
        kv.encode_alarm(1, is_set=True),
    ]
    script.send("operations under them", *operations)
    script.send("plain puts beyond a quota", *[kv.encode_put(b"a%d" % number, b"") for number in range(12)])
    kinds = RequestKind.POLICY, RequestKind.OFFSET, RequestKind.NO_OP
    script.step("requests that are not for the service", *[script.call("ada", b"", kind=kind) for kind in kinds])


def _admin_commands(script: Transcript) -> None:
    script.send("a key", kv.encode_put(b"k", b"v"))
    settings = (
        b"history_bytes=2000000 history_seconds=5 leases_per_tenant=100 request_timeout_ms=900 "
        b"view_change_timeout_ms=800"
    )
    request, digest = script.proposal(CommandKind.SETTINGS, settings)
    script.step("new settings", request, script.decide("north/admin", "second", digest, b"north"))
    script.step("they are in force", script.call("ada", b"", kind=RequestKind.SETTINGS), wait_s=11)

    policy = script.state.in_force.policy.change_to(Policy([("role", "newcomer")])).encode()
    times = script.now_ns, script.now_ns + 60 * SECOND
    digest = PendingCommand("owner", *times, CommandKind.MEMBERS, b"card", reason=b"why", policy=policy).digest
    script.step(
        "a change of members with a reason and a policy",
        script.decide("admin", "propose", CommandKind.MEMBERS, b"card", *times, b"why", policy, b"owner"),
        script.decide("north/admin", "approve", digest, b"north"),
    )
    answers = [ready_statement(KEYS[name].public.raw, digest, script.now_ns) for name in ("ada", "bob")]
    script.step("its roll call", *answers)
    script.step("the audit trail", script.call("admin", bytes(8), kind=RequestKind.AUDIT))
