"""Group commit for callers: calls that wait together go out as one request under one signature."""

import math
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final, Protocol

from msgspec import Struct

from bft.client._result import Result
from bft.client._vouchers import Vouchers
from bft.protocol.messages import RequestKind

# MessagePack's share of an operation, and of the rest of a request's payload.
OPERATION_OVERHEAD_BYTES: Final = 5
REQUEST_OVERHEAD_BYTES: Final = 128
_PRUNE_AT_MIN: Final = 1024
_OPERATIONS_MIN: Final = 16  # operations that cost little to send again


class Waiter(Protocol):
    """The part of an ``asyncio.Future`` that the client needs to answer a caller."""

    def done(self) -> bool: ...

    def set_result(self, result: Result, /) -> None: ...

    def set_exception(self, exception: BaseException, /) -> None: ...


class PendingCall(Struct, eq=False):
    """An operation, and the waiter that receives the result or the error."""

    operation: bytes
    deadline: float  # seconds of the event loop's clock
    waiter: Waiter
    kind: RequestKind = RequestKind.APPLICATION  # a request holds operations of one kind
    vouchers: Vouchers | None = None  # takes the replies, if the caller wants a receipt
    goes_alone: bool = False  # the replicas refused a bundle with the call, perhaps for another call's sake


def _go_together(first: PendingCall, call: PendingCall) -> bool:
    """A call with a receipt goes alone, because the receipt shows the whole request."""
    return call.kind is first.kind and not (first.goes_alone or call.goes_alone or first.vouchers or call.vouchers)


class Bundler:
    """Calls that wait to be sent, oldest first."""

    def __init__(self, *, operations_max: int, bundle_bytes_max: int) -> None:
        self._operations_max = operations_max
        self._next_operations_max = operations_max  # for the next bundle; fewer after a bundle was too much work
        self._bytes_max = bundle_bytes_max
        self._queue: deque[PendingCall] = deque()
        self._prune_at = _PRUNE_AT_MIN  # at this length, drop the cancelled calls
        self._has_singles = False  # some call in the queue may go alone
        self.earliest_deadline = math.inf  # a lower bound

    def __len__(self) -> int:
        return len(self._queue)

    def add(self, call: PendingCall) -> None:
        if len(self._queue) >= self._prune_at:
            # In an outage callers may cancel and try again long before a call's deadline.
            self._queue = deque([waiting for waiting in self._queue if not waiting.waiter.done()])
            self._prune_at = max(_PRUNE_AT_MIN, 2 * len(self._queue))  # doubles, to amortise the search
        self._queue.append(call)
        self.earliest_deadline = min(self.earliest_deadline, call.deadline)

    def put_back(self, calls: Sequence[PendingCall], *, executed: int) -> None:
        """Return a bundle's unexecuted calls to the front of the queue, in order; `executed` other calls did execute.

        The next bundles are smaller, so that the same calls are not sent again and again.
        """
        if calls:
            self._next_operations_max = min(max(_OPERATIONS_MIN, executed), self._operations_max)
        for call in reversed(calls):
            self._queue.appendleft(call)
            self.earliest_deadline = min(self.earliest_deadline, call.deadline)

    def put_back_singly(self, calls: Sequence[PendingCall]) -> None:
        """Return the calls of a bundle that the replicas had no disk space for, to be sent one by one.

        While such calls wait, the shortest call goes first, so that no renewal of a lease waits for a thousand puts.
        """
        for call in calls:
            call.goes_alone = True
        self._has_singles = True
        self.put_back(calls, executed=self._operations_max)

    def take(self) -> list[PendingCall]:
        """The next bundle: the oldest awaited call and as many more as fit, or none.  A very large call goes alone.

        Calls that cannot share the oldest call's request are passed over and keep their places.  Otherwise writes that
        alternate with ordered reads would need a request each.
        """
        if self._has_singles:
            self._queue = deque(sorted(self._queue, key=lambda call: len(call.operation)))
            self._has_singles = any(call.goes_alone for call in self._queue)
        bundle: list[PendingCall] = []
        size = REQUEST_OVERHEAD_BYTES
        queue = self._queue
        passed: list[PendingCall] = []
        while queue and len(bundle) < self._next_operations_max and len(passed) < self._operations_max:
            call = queue[0]
            if bundle and not _go_together(bundle[0], call):
                passed.append(call)
            elif not call.waiter.done():
                size += len(call.operation) + OPERATION_OVERHEAD_BYTES
                if bundle and size > self._bytes_max:
                    break
                bundle.append(call)
            queue.popleft()
        queue.extendleft(reversed(passed))
        if bundle:
            self._next_operations_max = min(2 * self._next_operations_max, self._operations_max)
        if not queue:
            self.earliest_deadline = math.inf
        return bundle

    def expired(self, now: float) -> Iterator[PendingCall]:
        """Remove and yield the calls that are past the deadline. No such call was sent."""
        if now < self.earliest_deadline:
            return
        calls = self._queue
        self._queue = deque()
        self.earliest_deadline = math.inf
        for call in calls:
            if call.waiter.done():
                continue
            if call.deadline <= now:
                yield call
            else:
                self.add(call)

    def drain(self) -> list[PendingCall]:
        """Remove and return every call."""
        calls = list(self._queue)
        self._queue.clear()
        self.earliest_deadline = math.inf
        return calls
