"""etcd's service KV: ranges, puts, deletions, transactions, compaction."""

from typing import Final

from bft import kv
from bft.errors import ApplicationError, Timeout
from bft.etcd.checks import check_delete, check_put, check_range, check_transaction, keys_of
from bft.etcd.errors import COMPACTED, FUTURE, TOO_MANY_OPERATIONS, Refused
from bft.etcd.gateway import Gateway
from bft.etcd.messages import (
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
from bft.etcd.transactions import TxnPlan, TxnResponseBuilder, fill_range, read


class KVService:
    """Reads come from the mirror, once the mirror has caught up with the store. Writes go to the cluster."""

    def __init__(self, gateway: Gateway) -> None:
        self._gateway: Final = gateway
        self._follower: Final = gateway.follower
        self._mirror: Final = gateway.mirror

    async def range(self, request: RangeRequest) -> RangeResponse:
        """Read keys.

        A serializable read does not ask the cluster.  Such a read may miss writes through other gateways, but nothing
        that this gateway has told a client.
        """
        check_range(request)
        if request.serializable:
            await self._follower.reach(self._follower.known)
        else:
            await self._follower.catch_up()
        answer = RangeResponse()
        fill_range(request, read(self._mirror, request), answer)
        answer.header.CopyFrom(self._gateway.header(max(self._mirror.revision, 1)))
        return answer

    async def put(self, request: PutRequest) -> PutResponse:
        """Write a key."""
        check_put(request)
        done = await self._execute(TxnRequest(success=[RequestOp(request_put=request)]))
        answer = done.responses[0].response_put
        answer.header.CopyFrom(done.header)
        return answer

    async def delete_range(self, request: DeleteRangeRequest) -> DeleteRangeResponse:
        """Remove keys."""
        check_delete(request)
        try:
            done = await self._execute(TxnRequest(success=[RequestOp(request_delete_range=request)]))
        except ApplicationError as error:
            if error.code != "too_much_work" or request.prev_kv:
                raise
            return await self._delete_in_parts(*keys_of(request.key, request.range_end))
        answer = done.responses[0].response_delete_range
        answer.header.CopyFrom(done.header)
        return answer

    async def _delete_in_parts(self, start: bytes | None, end: bytes | None) -> DeleteRangeResponse:
        """Remove more keys than one operation can, in several revisions."""
        answer = DeleteRangeResponse()
        while start is not None:
            done = kv.decode_delete_range(await self._gateway.ask(kv.encode_delete_range(start, end)))
            self._follower.observe_revision(done.revision)
            answer.deleted += done.deleted
            start = done.next
        answer.header.CopyFrom(self._gateway.header())
        return answer

    async def txn(self, request: TxnRequest) -> TxnResponse:
        """Execute the success branch or the failure branch."""
        check_transaction(request)
        return await self._execute(request)

    async def compact(self, request: CompactionRequest) -> HeaderOnly:
        """Discard the history before a revision."""
        await self._follower.catch_up()
        if request.revision <= self._mirror.oldest:
            raise COMPACTED
        if request.revision > self._mirror.revision:
            raise FUTURE
        self._mirror.compact(kv.decode_compact(await self._gateway.ask(kv.encode_compact(request.revision))))
        return HeaderOnly(header=self._gateway.header())

    async def _execute(self, request: TxnRequest) -> TxnResponse:
        """Have the cluster execute the request's writes, on condition that the keys that decided are unchanged.

        At the first attempt the mirror may be behind.  So only a successful write counts then, and no read or refusal.
        """
        answer = TxnResponse()
        is_fresh = False
        while True:
            try:
                plan = TxnPlan(self._mirror, request)
            except Refused:
                if is_fresh:
                    raise
            else:
                if plan.changes:
                    revision = await self._commit(plan)
                    if revision:
                        await self._fill_response(plan, revision, request, answer)
                        return answer
                elif is_fresh:
                    now = max(self._mirror.revision, 1)
                    TxnResponseBuilder(plan, self._mirror.view(), now, now).fill(request, answer)
                    answer.header.CopyFrom(self._gateway.header(now))
                    return answer
            await self._follower.catch_up()
            is_fresh = True

    async def _commit(self, plan: TxnPlan) -> int:
        """Send the writes; return the new revision, or 0 if a condition failed or there was nothing to remove."""
        conditions, writes = plan.conditions, plan.writes
        match conditions, writes:
            case [], [kv.Put(key, value, None, lease)]:  # a single put needs no transaction
                revision = kv.decode_put(await self._gateway.ask(kv.encode_put(key, value, lease=lease)))
            case _:
                try:
                    operation = kv.encode_txn(conditions, writes)
                except ValueError:
                    raise TOO_MANY_OPERATIONS from None
                result = kv.decode_txn(await self._gateway.ask(operation), writes)
                revision = result.revision if result.succeeded else 0
        self._follower.observe_revision(revision)
        return revision

    async def _fill_response(self, plan: TxnPlan, revision: int, request: TxnRequest, answer: TxnResponse) -> None:
        """Fill in the response to the transaction that executed in `revision`."""
        view, before = self._mirror.view(), revision
        if plan.reports_entries:
            try:
                await self._follower.reach(revision)
                view, before = self._mirror.view_before(revision)
            except (Timeout, LookupError):
                raise Timeout(
                    "the transaction executed, but the entries that it read are not known", ambiguous=True
                ) from None
        TxnResponseBuilder(plan, view, before, revision).fill(request, answer)
        answer.header.CopyFrom(self._gateway.header(revision))
