"""`client.with_receipt`: calls and reads that return a receipt with the result."""

from collections.abc import Awaitable, Callable, Coroutine
from datetime import timedelta
from inspect import signature
from typing import Any, Concatenate, Generic, NamedTuple, ParamSpec, TypeAlias, TypeVar, cast

from bft.client._errors import NoReceipt, ProvenRefusal
from bft.client._kv import KeyValueClient
from bft.client._result import Read, Result
from bft.client._stale_reads import ProofCheck, Stored
from bft.client._vouchers import Vouchers
from bft.errors import ApplicationError
from bft.proofs.receipt import Receipt
from bft.protocol.messages import RequestKind

T = TypeVar("T")
P = ParamSpec("P")

Order: TypeAlias = Callable[[RequestKind, bytes, float | timedelta | None, Vouchers], Awaitable[Result]]


class WithReceipt(NamedTuple, Generic[T]):
    """A result, and its proof for third parties.  False if the result is false, as after a failed `cas`."""

    result: T  #: as without a receipt
    receipt: Receipt  #: `receipt.save(path)` for `bft receipt verify`

    def __bool__(self) -> bool:
        return bool(self.result)


class Prover(KeyValueClient):
    """Orders each operation in a request of its own, and keeps the replies to the last one."""

    __slots__ = ("_order", "_vouchers", "requests")

    def __init__(self, order: Order) -> None:
        self._order = order
        self._vouchers = Vouchers()
        self.requests = 0

    async def send(self, kind: RequestKind, operation: bytes, timeout: float | timedelta | None) -> Result:
        self._vouchers = Vouchers()
        self.requests += 1
        return await self._order(kind, operation, timeout, self._vouchers)

    async def call(self, operation: bytes, *, timeout: float | timedelta | None = None) -> Result:
        return await self.send(RequestKind.APPLICATION, operation, timeout)

    async def query(self, operation: bytes, *, ordered: bool = False, timeout: float | timedelta | None = None) -> Read:
        return Read(*await self.send(RequestKind.QUERY, operation, timeout), was_ordered=True)

    async def prove_stored(
        self,
        key: bytes | str,
        *,
        max_age: float | timedelta | None = None,
        check: ProofCheck | None = None,
        timeout: float | timedelta | None = None,
    ) -> Stored:
        raise ValueError("a stale read has no receipt: `prove` gives a state proof instead")

    async def proven(self, action: Awaitable[T]) -> WithReceipt[T]:
        """The result of ``action``, which uses this prover, and the receipt of the action's last request."""
        try:
            result = await action
        except ApplicationError as refusal:
            receipt = await self._vouchers.receipt()
            if receipt is None:
                raise
            raise ProvenRefusal(refusal.code, refusal.message, receipt) from None
        receipt = await self._vouchers.receipt()
        if receipt is None:
            raise NoReceipt("the operation was executed, but cannot be proven: too few replies are well signed", result)
        return WithReceipt(result, receipt)


def _proving(
    method: Callable[Concatenate[KeyValueClient, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate["ReceiptClient", P], Coroutine[Any, Any, WithReceipt[T]]]:
    """The form of a method that also returns a receipt, with the same parameters."""

    async def prove(self: "ReceiptClient", /, *args: P.args, **kwargs: P.kwargs) -> WithReceipt[T]:
        prover = Prover(self._order)
        proven: WithReceipt[T] = await prover.proven(getattr(prover, method.__name__)(*args, **kwargs))
        if prover.requests > 1:  # a count at an old revision
            raise NoReceipt("the read took several requests, and a receipt proves one: narrow the range", proven.result)
        return proven

    plain = signature(method)
    returned = cast("Any", WithReceipt)[plain.return_annotation]
    cast("Any", prove).__signature__ = plain.replace(return_annotation=returned)
    prove.__name__ = method.__name__
    prove.__doc__ = f"As `bft.Client.{method.__name__}`, with a receipt."
    return prove


class ReceiptClient:
    """The type of `Client.with_receipt`: each method returns what the client's method returns, and a receipt.

    A receipt shows the whole request, so such a call goes alone in its request.  It waits for signed replies, one
    message delay longer than other calls, and for up to two seconds more if a faulty replica has signed badly.  A read
    is ordered.  Each method also raises NoReceipt, which has the result; a refusal with a receipt is a ProvenRefusal.
    """

    __slots__ = ("_order",)

    def __init__(self, order: Order) -> None:
        self._order = order

    call = _proving(KeyValueClient.call)
    query = _proving(KeyValueClient.query)
    put = _proving(KeyValueClient.put)
    get = _proving(KeyValueClient.get)
    delete = _proving(KeyValueClient.delete)
    delete_range = _proving(KeyValueClient.delete_range)
    range = _proving(KeyValueClient.range)
    cas = _proving(KeyValueClient.cas)
    txn = _proving(KeyValueClient.txn)

    async def last(self, action: Callable[[KeyValueClient], Awaitable[T]]) -> WithReceipt[T]:
        """Give ``action`` a client for one call after another; return its result and the receipt of its last call.

        >>> status, receipt = await client.with_receipt.last(lambda proving: proving.store_status())
        """
        prover = Prover(self._order)
        return await prover.proven(action(prover))
