"""etcd's KV service: ranges, puts, deletions, transactions and compaction."""

from typing import Final

from bft import kv
from bft.errors import ApplicationError, Overloaded, Timeout
from bft.gateways.etcd.checks import check_delete, check_put, check_range, check_transaction, keys_of
from bft.gateways.etcd.errors import TOO_MANY_OPERATIONS, GrpcStatus, Refused
from bft.gateways.etcd.gateway import Gateway
from bft.gateways.etcd.messages import (
    CompactionRequest,
    DeleteRangeRequest,
    DeleteRangeResponse,
    HeaderOnly,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from bft.gateways.etcd.ranges import fill_range, first_page
from bft.gateways.etcd.transactions import fill_response, is_read_only, translate


class KVService:
    """Translates calls that may write into operations, and all other calls into queries."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway: Final = gateway

    async def range(self, request: RangeRequest) -> RangeResponse:
        """Read a range of keys.  Reads are always linearizable, even if the client asks for a serializable one."""
        check_range(request)
        asked = first_page(request)
        page = await self._gateway.page(asked)
        answer = RangeResponse(header=self._gateway.header(page.revision))
        await fill_range(self._gateway, request, asked, page, answer)
        return answer

    async def put(self, request: PutRequest) -> PutResponse:
        """Write a key."""
        check_put(request)
        if not (request.prev_kv or request.ignore_value or request.ignore_lease):
            result = await self._gateway.call(kv.encode_put(request.key, request.value, lease=request.lease))
            return PutResponse(header=self._gateway.header(kv.decode_put(result)))
        done = await self._execute(TxnRequest(success=[RequestOp(request_put=request)]))
        answer = done.responses[0].response_put
        answer.header.CopyFrom(done.header)
        return answer

    async def delete_range(self, request: DeleteRangeRequest) -> DeleteRangeResponse:
        """Delete a range of keys.  If there are too many for one operation, the deletion spans several revisions."""
        check_delete(request)
        if request.prev_kv:
            done = await self._execute(TxnRequest(success=[RequestOp(request_delete_range=request)]))
            answer = done.responses[0].response_delete_range
            answer.header.CopyFrom(done.header)
            return answer
        start, end = keys_of(request.key, request.range_end)
        deleted = 0
        while True:
            try:
                part = kv.decode_delete_range(await self._gateway.call(kv.encode_delete_range(start, end)))
            except (Overloaded, Timeout):
                if not deleted:
                    raise
                text = f"the cluster deleted {deleted} keys, but did not confirm the rest in time: repeat the call"
                raise Refused(GrpcStatus.UNAVAILABLE, text) from None
            deleted += part.deleted
            if part.next is None:
                return DeleteRangeResponse(header=self._gateway.header(part.revision), deleted=deleted)
            start = part.next

    async def txn(self, request: TxnRequest) -> TxnResponse:
        """Execute the success branch or the failure branch."""
        check_transaction(request)
        return await self._execute(request)

    async def compact(self, request: CompactionRequest) -> HeaderOnly:
        """Discard the history before a revision; see `bft.Client.compact`."""
        revision = kv.decode_compact(await self._gateway.call(kv.encode_compact(request.revision)))
        return HeaderOnly(header=self._gateway.header(revision))

    async def _execute(self, request: TxnRequest) -> TxnResponse:
        txn = translate(request)
        try:
            operation = kv.encode_txn(txn.compare, txn.then, txn.otherwise)
        except ValueError:
            raise TOO_MANY_OPERATIONS from None
        is_read = is_read_only(txn)
        ask = self._gateway.query if is_read else self._gateway.call
        result = kv.decode_txn(await ask(operation), txn.then, txn.otherwise)
        answer = TxnResponse(header=self._gateway.header(result.revision))
        try:
            await fill_response(self._gateway, request, txn, result, answer)
        except (ApplicationError, Overloaded, Timeout) as error:
            if is_read:
                raise
            # The read's error would tell the client that nothing was written.
            reason = error if isinstance(error, ApplicationError) else "the cluster did not answer in time"
            text = f"the transaction was executed, but its ranges could not be read: {reason}"
            raise Refused(GrpcStatus.UNAVAILABLE, text) from None
        return answer
