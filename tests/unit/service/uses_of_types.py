"""What `mypy --strict` accepts and rejects in a typed service and its clients; `make check` runs it.

Nothing here is executed.  mypy reports an `ignore` that it does not need, so each of them is a test.
"""

from typing import assert_type

import bft
from bft.common.proofs.receipt import Receipt
from bft.service import Context, ReadContext, TopicEvent, operation, query
from bft.sync import SyncClient
from bft.testing import ServiceHarness
from tests.helpers.services.registry import Item, Registry


async def with_the_sdk(client: bft.Client) -> None:
    registry = client.service(Registry)
    assert_type(await registry.register("vase", item=Item(1)), Item)
    assert_type(await registry.find(name="vase"), Item | None)
    assert_type(await registry.names.with_receipt(limit=1), tuple[list[str], Receipt])
    async for event in registry.changes.subscribe("vase"):
        assert_type(event, TopicEvent[Item | None])
    await registry.find(name=1)  # type: ignore[call-overload]
    await registry.find(title="vase")  # type: ignore[call-overload]
    await registry.find()  # type: ignore[call-overload]
    await registry.find.with_receipt(1)  # type: ignore[arg-type]
    await registry.search("vase")  # type: ignore[attr-defined]
    await registry.expire("vase")  # type: ignore[operator]
    registry.remove("vase")  # type: ignore[unused-coroutine]
    client.service(Item)  # type: ignore[type-var]


def with_the_blocking_client(client: SyncClient) -> None:
    registry = client.service(Registry)
    assert_type(registry.register("vase", item=Item(1)), Item)
    assert_type(registry.names.with_receipt(limit=1), tuple[list[str], Receipt])
    assert_type(next(registry.changes.subscribe()), TopicEvent[Item | None])
    registry.find(name=1)  # type: ignore[arg-type]
    registry.find()  # type: ignore[call-arg]
    registry.search("vase")  # type: ignore[attr-defined]


def with_the_harness(harness: ServiceHarness) -> None:
    registry = harness.service(Registry, client="bob")
    assert_type(registry.find("vase"), Item | None)
    assert_type(registry.find.encode("vase"), bytes)
    registry.register("vase", item=1)  # type: ignore[arg-type]


class InTheService(Registry):
    @operation
    def write(self, ctx: Context) -> None:
        assert_type(self.find(ctx, "vase"), Item | None)
        assert_type(self.items.get(ctx, "vase", Item(0)), Item)
        assert_type(next(self.items.items(ctx)), tuple[str, Item])
        self.items.put(ctx, 1, Item(1))  # type: ignore[arg-type]
        self.items.put(ctx, "vase", 1)  # type: ignore[arg-type]
        self.changes.emit(ctx, "vase", 1)  # type: ignore[arg-type]
        self.expire.schedule(ctx, 0, name=1)  # type: ignore[arg-type]

    @query
    def read(self, ctx: ReadContext) -> None:
        self.items.put(ctx, "vase", Item(1))  # type: ignore[arg-type]
        self.changes.emit(ctx, "vase", None)  # type: ignore[arg-type]
        self.expire.schedule(ctx, 0, "vase")  # type: ignore[arg-type]
        self.remove(ctx, "vase")  # type: ignore[call-overload]
