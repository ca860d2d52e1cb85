"""A key-value service with hands: operations in the encodings that clients use, time moved by the test."""

from bft import kv
from bft.execution.replicated_state import ReplicatedState
from bft.service import CLOCK_ERROR_NS
from bft.service.results import Error, Ok, decode_result

SECOND = 10**9


class Client:
    def __init__(self, **options: int) -> None:
        self.options = options
        self.name = "ada"
        self.state = ReplicatedState(kv.KeyValue(**options))
        self.seq = 0
        self.time_ns = 1000 * SECOND

    def call(self, operation: bytes) -> Ok | Error:
        self.seq += 1
        self.time_ns += 1
        return decode_result(
            self.state.apply(operation, client=bytes(32), client_name=self.name, seq=self.seq, time_ns=self.time_ns)
        )

    def pass_time(self, seconds: float) -> None:
        """The next batch is that much later, and by the error of the agreed clock."""
        self.time_ns += round(seconds * SECOND) + CLOCK_ERROR_NS

    def value(self, operation: bytes) -> bytes:
        result = self.call(operation)
        assert isinstance(result, Ok), result
        return result.value

    def code(self, operation: bytes) -> str:
        result = self.call(operation)
        assert isinstance(result, Error)
        return result.code

    def query(self, operation: bytes) -> Ok | Error:
        return decode_result(self.state.query(operation, client=bytes(32), client_name=self.name))

    def put(self, key: bytes, value: bytes = b"v", ttl: float | None = None, lease: int = 0) -> int:
        return kv.decode_put(self.value(kv.encode_put(key, value, ttl, lease)))

    def get(self, key: bytes) -> kv.Entry | None:
        return kv.decode_get(self.value(kv.encode_get(key)))

    def delete(self, key: bytes) -> kv.DeleteResult:
        return kv.decode_delete(self.value(kv.encode_delete(key)))

    def delete_range(self, start: bytes = b"", end: bytes | None = None) -> kv.DeleteRangeResult:
        return kv.decode_delete_range(self.value(kv.encode_delete_range(start, end)))

    def grant(self, lease: int, ttl: float) -> None:
        assert kv.decode_lease_grant(self.value(kv.encode_lease_grant(lease, ttl))) == ttl

    def revoke(self, lease: int) -> kv.DeleteRangeResult:
        return kv.decode_lease_revoke(self.value(kv.encode_lease_revoke(lease)))

    def range(self, *args) -> kv.RangeResult:
        return kv.decode_range(self.value(kv.encode_range(*args)))

    def cas(self, key: bytes, expected: bytes | None, new: bytes | None, ttl: float | None = None) -> kv.CasResult:
        return kv.decode_cas(self.value(kv.encode_cas(key, expected, new, ttl)))

    def txn(self, compares, then=(), otherwise=()) -> kv.TxnResult:
        return kv.decode_txn(self.value(kv.encode_txn(compares, then, otherwise)), then, otherwise)

    def status(self) -> kv.StoreStatus:
        return kv.decode_status(self.value(kv.encode_status()))

    def events(
        self, since: int = 1, start: bytes = b"", end: bytes | None = None, *, previous: bool = False
    ) -> list[kv.Event]:
        """All of them, as a client asks for them: answer by answer."""
        found: list[kv.Event] = []
        while True:
            answer = self.query(kv.encode_events(since, start, end, previous=previous))
            assert isinstance(answer, Ok), answer
            events = kv.decode_events(answer.value)
            assert isinstance(events, kv.Events), events
            found += events.events
            if events.next == since:
                return found
            since = events.next
