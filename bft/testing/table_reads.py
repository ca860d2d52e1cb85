"""Answers the built-in queries about tables for a test, which needs no role to read them."""

from typing import Any

import msgspec.json

from bft.client.typed.tables import PAGE_TOO_LARGE, TablePage, encode_query
from bft.errors import ApplicationError
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.grants import ALL_TABLES
from bft.protocol.contract.state_machine import ReadContext
from bft.protocol.values.table_calls import PAGE, page_size


def read_tables(state: ReplicatedState, query: bytes, answer: Any) -> Any:
    """Answer a query about tables, and decode the result as the type `answer`.  Raises ApplicationError."""
    results: list[bytes] = []

    def read(ctx: ReadContext) -> None:
        results.append(state.calls.typed.read_tables(ctx, query, lambda _: [{ALL_TABLES}]))

    failure = state.reads.failure_of(read)
    if failure is not None:
        raise failure
    return msgspec.json.decode(results[0], type=answer)


def read_page(state: ReplicatedState, limit: int, **arguments: object) -> TablePage:
    """Return a page of up to `limit` rows, or fewer if those are too much work.  Raises ApplicationError."""
    limit = page_size(limit)
    try:
        page: TablePage = read_tables(state, encode_query(PAGE, limit=limit, **arguments), TablePage)
    except ApplicationError as refusal:
        if limit == 1 or refusal.code not in PAGE_TOO_LARGE:
            raise
        return read_page(state, limit // 2, **arguments)
    return page
