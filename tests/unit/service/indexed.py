"""A service with an indexed table, to which tests add indexes and migrations."""

from typing import Any

import pytest

from bft.execution.replicated_state import ReplicatedState
from bft.governance.versions import Versions
from bft.protocol.rules.limits import MIGRATION_ROWS_MAX
from bft.protocol.rules.versions import NEWEST
from bft.service import ApplicationError
from bft.testing import ServiceHarness
from tests.unit.service.versioned import release

ROWS = 2 * MIGRATION_ROWS_MAX
TYPES = """
class Row(Record):
    owner: str
    tons: int = 0

def doubled(key, row, version):
    if row.tons == 13 and version < 3:
        raise ValueError("unlucky")
    return Row(row.owner, 2 * row.tons)
"""
MEMBERS = """
items = Table[int, Row]()
by_owner = items.index(lambda row: row.owner or None)
{more}

@operation
def save(self, ctx: Context, rows: list[tuple[int, Row]]) -> None:
    for key, row in rows: self.items.put(ctx, key, row)

@operation
def drop(self, ctx: Context, key: int) -> int:
    self.items.delete(ctx, key)
    return ctx.store.work

@query
def row(self, ctx: ReadContext, key: int) -> Row | None:
    return self.items.get(ctx, key)

@query
def ask(self, ctx: ReadContext, expression: str) -> str:
    return repr(eval(expression))

@query
def page(self, ctx: ReadContext, owner: str | None, cursor: str | None, limit: int, reverse: bool) -> Page[int, Row]:
    if owner is None:
        return self.items.page(ctx, cursor=cursor, limit=limit, reverse=reverse)
    return self.by_owner.page(ctx, owner, cursor=cursor, limit=limit, reverse=reverse)
"""
BY_TONS = "by_tons = items.index(lambda row: row.tons, since=2)"
DOUBLING = "doubling = items.migration(doubled, since=2)"


def code(*more: str, version: int = 2) -> Any:
    return release(version=version, types=TYPES, more=MEMBERS.format(more="\n".join(more)))


class Store:
    """A service that begins with version 1 in force."""

    def __init__(self, *more: str, version: int = 2, execution: int = NEWEST) -> None:
        self.module = code(*more, version=version)
        self.harness = ServiceHarness(self.module.Shop(), checks_determinism=False)  # faster, for many rows
        self.harness.version = 1
        self.state: ReplicatedState = self.harness._state
        self.state.in_force.use_versions(Versions(execution, 1))
        self.shop: Any = self.harness.service(self.module.Shop)

    def save(self, rows: dict[int, tuple[Any, ...]]) -> None:
        pairs = [(key, self.module.Row(*fields)) for key, fields in rows.items()]
        for start in range(0, len(pairs), 200):
            self.shop.save(pairs[start : start + 200])

    def keys(self, index: str, arguments: str = "") -> list[int]:
        return list(eval(self.shop.ask(f"[key for key, _ in self.{index}.items(ctx, {arguments})]")))  # noqa: S307

    def wait_through_failures(self, seconds: int) -> None:
        self.state.calls.on_bug = lambda _: None
        self.harness.wait(seconds)


def code_of(call: Any, *arguments: Any) -> str:
    with pytest.raises(ApplicationError) as refused:
        call(*arguments)
    return refused.value.code
