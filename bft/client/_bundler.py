"""Group commit on the client: concurrent calls are sent as a single request with a single signature."""

import math
from collections import deque
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from msgspec import Struct

from bft.client._result import Result
from bft.protocol.messages import RequestKind

if TYPE_CHECKING:
    from bft.client._vouchers import Vouchers


# MessagePack overhead for each operation, and for the rest of a request's payload.
OPERATION_OVERHEAD_BYTES: Final = 5
REQUEST_OVERHEAD_BYTES: Final = 128
_PRUNE_AT_MIN: Final = 1024
_PRUNE_AFTER_BYTES: Final = 16 << 20  # so that a few large cancelled calls cannot fill the memory either
_OPERATIONS_MIN: Final = 16  # this many operations are cheap to resend


class Waiter(Protocol):
    """The part of an ``asyncio.Future`` that the client needs to answer a caller."""

    def done(self) -> bool: ...

    def set_result(self, result: Result, /) -> None: ...

    def set_exception(self, exception: BaseException, /) -> None: ...


class PendingCall(Struct, eq=False):
    """An operation, and the waiter that receives the result or the error."""

    operation: bytes
    deadline: float  # in seconds, on the event loop's clock
    waiter: Waiter
    kind: RequestKind = RequestKind.APPLICATION  # all operations in a request must have the same kind
    vouchers: "Vouchers | None" = None  # collects the replies if the caller wants a receipt
    goes_alone: bool = False  # the replicas refused a bundle containing this call, possibly because of another call


def _go_together(first: PendingCall, call: PendingCall) -> bool:
    """Check whether two calls may share a request. A receipt reveals the whole request, so its call is sent alone."""
    return call.kind is first.kind and not (first.goes_alone or call.goes_alone or first.vouchers or call.vouchers)


class Bundler:
    """The queue of calls waiting to be sent, oldest first."""

    def __init__(self, *, operations_max: int, bundle_bytes_max: int) -> None:
        self._operations_max = operations_max
        self._next_operations_max = operations_max  # limit for the next bundle; reduced after one was too much work
        self._bytes_max = bundle_bytes_max
        self._queue: deque[PendingCall] = deque()
        self._prune_at = _PRUNE_AT_MIN  # at this length, drop the cancelled calls
        self._added_bytes = 0  # since the cancelled calls were last dropped
        self._has_singles = False  # the queue may contain calls that must be sent alone
        self.earliest_deadline = math.inf  # a lower bound

    def __len__(self) -> int:
        return len(self._queue)

    def add(self, call: PendingCall) -> None:
        if len(self._queue) >= self._prune_at or self._added_bytes >= _PRUNE_AFTER_BYTES:
            # During an outage, callers may cancel and retry long before a call's deadline.
            self._queue = deque([waiting for waiting in self._queue if not waiting.waiter.done()])
            self._prune_at = max(_PRUNE_AT_MIN, 2 * len(self._queue))  # doubles, to amortise the search
            self._added_bytes = 0
        self._added_bytes += len(call.operation)
        self._queue.append(call)
        self.earliest_deadline = min(self.earliest_deadline, call.deadline)

    def put_back(self, calls: Sequence[PendingCall], *, executed: int) -> None:
        """Return the unexecuted calls of a bundle to the front of the queue, preserving their order.

        `executed` is the number of calls in the bundle that did execute. The following bundles are made smaller, so
        that the same calls are not sent over and over.
        """
        if calls:
            self._next_operations_max = min(max(_OPERATIONS_MIN, executed), self._operations_max)
        for call in reversed(calls):
            self._queue.appendleft(call)
            self.earliest_deadline = min(self.earliest_deadline, call.deadline)

    def put_back_singly(self, calls: Sequence[PendingCall]) -> None:
        """Requeue the calls of a bundle that failed because of some of them, to be sent one by one.

        While such calls are queued, the shortest call is sent first, so that a lease renewal does not have to wait
        behind a thousand puts.
        """
        for call in calls:
            call.goes_alone = True
        self._has_singles = True
        self.put_back(calls, executed=self._operations_max)

    def take(self) -> list[PendingCall]:
        """Remove and return the next bundle: the oldest call that is still awaited, plus as many others as fit.

        The bundle is empty if no call is waiting. A very large call is sent alone. Calls that cannot share a request
        with the oldest call are skipped and keep their place in the queue. Otherwise, writes that alternate with
        ordered reads would each need a separate request.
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
        """Remove and yield the calls whose deadline has passed. None of them has been sent."""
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
