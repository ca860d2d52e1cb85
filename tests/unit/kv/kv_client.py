"""A test client for the key-value service. It uses the real encodings and lets the test control time."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from bft import kv
from bft.execution.replicated_state import ReplicatedState
from bft.governance.policy import Policy, Rule
from bft.protocol.contract.results import NotOk, Ok, decode_result
from bft.service import CLOCK_ERROR_NS
from bft.state.tree_keys import application_key
from tests.helpers.execution.checkpoints import content_at

SECOND = 10**9
EXPIRED_A_BATCH = 256  # keys and leases that the service removes at the beginning of a batch


class Client:
    def __init__(self, **options: int) -> None:
        self.options = options
        self.name = "ada"
        self.state = ReplicatedState(kv.KeyValue(**options))
        self.seq = 0
        self.time_ns = 1000 * SECOND

    def call(self, operation: bytes) -> Ok | NotOk:
        self.seq += 1
        self.time_ns += 1
        return decode_result(
            self.state.apply(operation, client=bytes(32), client_name=self.name, seq=self.seq, time_ns=self.time_ns)
        )

    def pass_time(self, seconds: float) -> None:
        """Advance the time of the next batch by `seconds` plus the error of the agreed clock."""
        self.time_ns += round(seconds * SECOND) + CLOCK_ERROR_NS

    def wait(self, seconds: float) -> None:
        """Advance time by exactly `seconds`, running the empty batches that an idle cluster orders for due timers."""
        end_ns = self.time_ns + round(seconds * SECOND)
        for _ in range(1000):
            due_ns = self.state.timers.due_ns
            self.seq += 1
            self.time_ns = end_ns if due_ns is None else min(max(due_ns, self.time_ns), end_ns)
            self.state.pass_time(seq=self.seq, time_ns=self.time_ns)
            self.state.finish_batch()
            if due_ns is None or due_ns > end_ns:
                return
        raise AssertionError("something stays due for ever")

    def batch(self, operations: Sequence[bytes], name: str | None = None) -> tuple[list[Ok | NotOk], int]:
        """Execute a batch of one request; see `request`."""
        with self.open_batch():
            return self.request(operations, name)

    @contextmanager
    def open_batch(self) -> Iterator[None]:
        self.seq += 1
        self.time_ns += 1
        self.state.pass_time(seq=self.seq, time_ns=self.time_ns)
        yield
        self.state.finish_batch()

    def request(self, operations: Sequence[bytes], name: str | None = None) -> tuple[list[Ok | NotOk], int]:
        """Execute a request in the open batch; return the results, and the work that the request is charged."""
        results, work = self.state.apply_all(
            operations,
            client=bytes(32),
            client_name=name or self.name,
            seq=self.seq,
            time_ns=self.time_ns,
            budget=1 << 40,
        )
        return [decode_result(result) for result in results], work

    def work(self, operations: Sequence[bytes], name: str | None = None) -> int:
        """Like `batch`, but the operations must succeed. Return the work."""
        results, work = self.batch(operations, name)
        assert [result for result in results if isinstance(result, NotOk)] == []
        return work

    def change_policy(self, *added: Rule, without: Rule | None = None) -> None:
        """Add rules to the policy, after removing the rules that begin with `without`."""
        kept = [rule for rule in self.state.in_force.policy.rules if without is None or rule[: len(without)] != without]
        self.state.set_policy(Policy([*kept, *added]))

    def limit_store(self, size: int) -> None:
        self.change_policy(("store-limit", size), without=("store-limit",))

    def admit(self, **prefixes: bytes) -> None:
        """Enable access control: `admin` is root, and each given name reads and writes the keys with its prefix."""
        self.change_policy(("access-control",), ("grant", "admin", "root"))
        for name, prefix in prefixes.items():
            self.change_policy(
                ("role", name), ("permit", name, "readwrite", prefix, kv.prefix_end(prefix)), ("grant", name, name)
            )

    def records(self) -> dict[bytes, bytes]:
        """Return all of the service's records in the store (`bft.kv.records`)."""
        self.state.checkpoints.take(self.seq)
        prefix, content = application_key(b""), content_at(self.state, self.seq)
        return {key.removeprefix(prefix): value for key, value in content.items() if key.startswith(prefix)}

    def value(self, operation: bytes) -> bytes:
        result = self.call(operation)
        assert isinstance(result, Ok), result
        return result.value

    def code(self, operation: bytes) -> str:
        result = self.call(operation)
        assert isinstance(result, NotOk)
        return result.code

    def query(self, operation: bytes) -> Ok | NotOk:
        return decode_result(self.state.reads.query(operation, client=bytes(32), client_name=self.name))

    def answer(self, operation: bytes) -> bytes:
        """Return the result of a query, which must succeed. Unlike an operation, a query does not trigger expiry."""
        result = self.query(operation)
        assert isinstance(result, Ok), result
        return result.value

    def put(self, key: bytes, value: bytes = b"v", ttl: float | None = None, lease: int = 0) -> int:
        return kv.decode_put(self.value(kv.encode_put(key, value, ttl, lease)))

    def get(self, key: bytes) -> kv.Entry | None:
        return kv.decode_get(self.value(kv.encode_get(key)))

    def delete(self, key: bytes) -> kv.DeleteResult:
        return kv.decode_delete(self.value(kv.encode_delete(key)))

    def delete_range(self, start: bytes = b"", end: bytes | None = None) -> kv.DeleteRangeResult:
        return kv.decode_delete_range(self.value(kv.encode_delete_range(start, end)))

    def grant(self, lease: int, ttl: float) -> None:
        assert kv.decode_lease_grant(self.value(kv.encode_lease_grant(lease, ttl))).ttl == ttl

    def revoke(self, lease: int) -> kv.RevokeResult:
        return kv.decode_lease_revoke(self.value(kv.encode_lease_revoke(lease)))

    def range(self, *args, **options) -> kv.RangeResult:
        return kv.decode_range(self.value(kv.encode_range(*args, **options)))

    def cas(self, key: bytes, expected: bytes | None, new: bytes | None, ttl: float | None = None) -> kv.CasResult:
        return kv.decode_cas(self.value(kv.encode_cas(key, expected, new, ttl)))

    def txn(self, compares, then=(), otherwise=()) -> kv.TxnResult:
        return kv.decode_txn(self.value(kv.encode_txn(compares, then, otherwise)), then, otherwise)

    def compact(self, revision: int) -> int:
        return kv.decode_compact(self.value(kv.encode_compact(revision)))

    def status(self, keys: tuple[bytes, bytes | None] | None = None) -> kv.StoreStatus:
        return kv.decode_status(self.value(kv.encode_status(keys)))

    def events(
        self, since: int = 1, start: bytes = b"", end: bytes | None = None, *, previous: bool = False
    ) -> list[kv.Event]:
        """Return all events, fetched page by page as a client would."""
        found: list[kv.Event] = []
        while True:
            events = kv.decode_events(self.answer(kv.encode_events(since, start, end, previous=previous)))
            assert isinstance(events, kv.Events), events
            found += events.events
            if events.next == since:
                return found
            since = events.next
